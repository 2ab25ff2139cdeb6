package redistest

import (
	"os"
	"sync"
	"time"
)

// A process is a redis-server for bubbles. It belongs to no test, so that the next
// test can reuse it. The kernel ends it with the test binary.
type process struct {
	*Server
	testbed *Testbed
	changed bool // it differs from a new one in more than its data and scripts

	keepScripts bool // see InBubbleWithScripts
}

// epoch is the time at which every bubble starts.
var epoch = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// idle has the empty processes that were started at epoch, without arguments.
// Those of idle[true] have kept their scripts.
var idle = map[bool]chan *process{false: make(chan *process, 16), true: make(chan *process, 16)}

// acquireProcess returns an empty server that was started now, by the bubble's clock.
func acquireProcess(tb TB, args []string, keepScripts bool) *process {
	tb.Helper()
	now := time.Now()
	p := &process{testbed: new(Testbed), changed: len(args) > 0 || !now.Equal(epoch)}
	p.keepScripts = keepScripts
	if !p.changed {
		select {
		case reused := <-idle[keepScripts]:
			return reused
		default:
		}
	}
	err := outside(func() {
		p.Server = &Server{tb: p.testbed, args: args}
		if !p.changed {
			// Nobody would remove a directory of its own. It writes no file, and
			// must not find one to load.
			p.dir, p.args = os.TempDir(), []string{"--dbfilename", "warlock-none.rdb"}
		}
		p.preloadClock()
		p.StopClock(now)
		p.start()
	})
	if err != nil {
		p.testbed.Stop()
		tb.Fatal(err)
	}
	return p
}

// release empties p for the next test, or ends it.
func (p *process) release() {
	err := outside(func() {
		if !p.changed {
			p.StopClock(epoch)
			p.Do("FLUSHALL")
			if !p.keepScripts {
				p.Do("SCRIPT", "FLUSH")
			}
			p.Do("CONFIG", "RESETSTAT")
		}
	})
	if err == nil && !p.changed {
		select {
		case idle[p.keepScripts] <- p:
			return
		default:
		}
	}
	_ = outside(p.testbed.Stop) // no cleanup fails
}

// outside runs f in real time, and returns the failure of a Testbed that ended it.
// The bubble's time stands still meanwhile, because a goroutine that waits for a
// mutex is not durably blocked.
func outside(f func()) (err error) {
	var running sync.Mutex
	running.Lock()
	tasks <- func() {
		defer running.Unlock()
		err = Catch(f)
	}
	running.Lock()
	defer running.Unlock()
	return err
}

// tasks is read by a goroutine that belongs to no bubble.
var tasks = make(chan func())

func init() {
	go func() {
		for f := range tasks {
			go f()
		}
	}()
}
