package redistest

import (
	"os"
	"sync"
	"time"
)

// A process is a redis-server for use in bubbles. It belongs to no test, so that
// later tests can reuse it. The kernel kills it when the test binary exits.
type process struct {
	*Server
	testbed *Testbed
	dirty   bool // not reusable: differs in more than its data and scripts

	keepScripts bool // see InBubbleWithScripts
}

// bubbleStart is the time at which every bubble's clock starts.
var bubbleStart = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// idle pools empty processes that were started at bubbleStart without
// arguments. idle[true] holds the ones that kept their scripts.
var idle = map[bool]chan *process{false: make(chan *process, 16), true: make(chan *process, 16)}

// acquireProcess returns an empty server whose start time is the bubble's now.
func acquireProcess(tb TB, args []string, keepScripts bool) *process {
	tb.Helper()
	now := time.Now()
	p := &process{testbed: new(Testbed), dirty: len(args) > 0 || !now.Equal(bubbleStart)}
	p.keepScripts = keepScripts
	if !p.dirty {
		select {
		case reused := <-idle[keepScripts]:
			return reused
		default:
		}
	}
	err := outsideBubble(func() {
		p.Server = &Server{tb: p.testbed, args: args}
		if !p.dirty {
			// A private directory would never be removed. The server writes no
			// file, and must not find one to load.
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

// release resets p and returns it to the pool, or stops it.
func (p *process) release() {
	err := outsideBubble(func() {
		if !p.dirty {
			p.StopClock(bubbleStart)
			p.Do("FLUSHALL")
			if !p.keepScripts {
				p.Do("SCRIPT", "FLUSH")
			}
			p.Do("CONFIG", "RESETSTAT")
		}
	})
	if err == nil && !p.dirty {
		select {
		case idle[p.keepScripts] <- p:
			return
		default:
		}
	}
	_ = outsideBubble(p.testbed.Stop) // cleanups do not fail
}

// outsideBubble runs f in real time and returns any Testbed failure. The bubble's
// clock stops meanwhile, because waiting for a mutex is not durable blocking.
func outsideBubble(f func()) (err error) {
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

// tasks is read by a goroutine outside any bubble.
var tasks = make(chan func())

func init() {
	go func() {
		for f := range tasks {
			go f()
		}
	}()
}
