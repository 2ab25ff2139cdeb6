package cleanup

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

var errRefused = errors.New("connection refused")

// A debtor counts what comes of its debts.
type debtor struct {
	tries, under, most, over atomic.Int32
	trouble                  atomic.Pointer[error] // nil: the server answers
}

// release returns a release that fails while there is trouble. It does not take time.
func (d *debtor) release() *protocol.Release {
	return protocol.NewReleaseFunc(func(context.Context) error {
		d.most.Store(max(d.most.Load(), d.under.Add(1)))
		defer d.under.Add(-1)
		d.tries.Add(1)
		if err := d.trouble.Load(); err != nil {
			return *err
		}
		return nil
	})
}

func (d *debtor) ends(error) { d.over.Add(1) }

// A server refuses 1000 releases for a minute. All wait for one pause, so few are tried. When the
// server is back, they are over after that pause.
func TestDebtsShareAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, x := new(ReleaseQueue), new(debtor)
		x.trouble.Store(&errRefused)
		const n, outage = 1000, time.Minute
		for range n {
			d.Add(x.release(), 0, time.Hour, x.ends)
		}
		time.Sleep(outage)
		tries := x.tries.Load()
		most := int32(mostPayers * (outage/(backoff.Max/2) + 10))
		if tries > most || x.most.Load() > mostPayers {
			t.Errorf("%d tries in %v, %d at once", tries, outage, x.most.Load())
		}
		x.trouble.Store(nil)
		time.Sleep(backoff.Max)
		synctest.Wait()
		if over, more := x.over.Load(), x.tries.Load()-tries; over != n || more > n {
			t.Errorf("the server is back: %d of %d debts are over, after %d tries", over, n, more)
		}
	})
}

// A release that fails once is tried again a moment later. An answer ends the pause of all.
func TestDebtsGoOnAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, x := new(ReleaseQueue), new(debtor)
		answer := make(chan error)
		slow := protocol.NewReleaseFunc(func(context.Context) error { return <-answer })
		d.Add(slow, 0, time.Hour, x.ends)
		x.trouble.Store(&errRefused)
		d.Add(x.release(), 0, time.Hour, x.ends)
		synctest.Wait()
		x.trouble.Store(nil)
		answer <- nil
		synctest.Wait()
		if x.over.Load() != 2 {
			t.Error("a release waits although the server answers")
		}
		x.trouble.Store(&errRefused)
		d.Add(x.release(), 0, time.Hour, x.ends)
		synctest.Wait()
		x.trouble.Store(nil)
		time.Sleep(backoff.Min)
		synctest.Wait()
		if x.over.Load() != 3 {
			t.Errorf("a release that has failed once waits for longer than %v", backoff.Min)
		}
	})
}

// A server that does not answer holds up no release at another. What it is owed ends when that has
// expired, also if it could not be tried.
func TestDebtsOfAFrozenServer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		frozen := s.Client()
		hang := func(ctx context.Context, _ redis.Cmder, _ redis.ProcessHook) error {
			<-ctx.Done()
			return ctx.Err()
		}
		frozen.AddHook(redistest.Hook{Process: hang})
		d, at := new(ReleaseQueue), make(map[*redis.Client]*debtor)
		for _, client := range []*redis.Client{frozen, s.Client()} {
			l, err := protocol.New(client, "invoice:42")
			if err != nil {
				t.Fatal(err)
			}
			x := new(debtor)
			at[client] = x
			for range mostPayers {
				d.Add(l.NewRelease("a:1", 0), 0, 10*time.Second, func(error) {})
			}
			for range 10 * mostPayers {
				d.Add(l.NewRelease("a:1", 0), 0, time.Second, x.ends)
			}
		}
		synctest.Wait()
		for client, x := range at {
			if over := x.over.Load(); client != frozen && over != 10*mostPayers {
				t.Errorf("%d releases are over at the server that answers", over)
			}
		}
		time.Sleep(time.Second + sweepEvery)
		synctest.Wait()
		if over := at[frozen].over.Load(); over != 10*mostPayers {
			t.Errorf("%d releases are over at the frozen server, after their ttl", over)
		}
	})
}

// Some releases always fail, as in a slot of a cluster that is half moved. Others pass them.
func TestDebtsThatAlwaysFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, stuck, x := new(ReleaseQueue), new(debtor), new(debtor)
		stuck.trouble.Store(&errRefused)
		for range 1000 {
			d.Add(stuck.release(), 0, time.Minute, stuck.ends)
		}
		time.Sleep(time.Second)
		d.Add(x.release(), 0, time.Minute, x.ends)
		time.Sleep(backoff.Max)
		synctest.Wait()
		if x.over.Load() != 1 {
			t.Error("a release waits behind others that fail")
		}
		time.Sleep(time.Minute)
		if over := stuck.over.Load(); over != 1000 {
			t.Errorf("%d of 1000 debts end with the lease", over)
		}
	})
}

// A caller may hold a mutex that the end of a debt needs, also if there are too many debts.
func TestTooManyDebts(t *testing.T) {
	d := &ReleaseQueue{owed: mostDebts}
	var mu sync.Mutex
	ended := make(chan error)
	mu.Lock()
	d.Add(protocol.NewReleaseFunc(nil), 0, time.Hour, func(err error) {
		mu.Lock()
		defer mu.Unlock()
		ended <- err
	})
	mu.Unlock()
	if err := <-ended; err != errManyDebts {
		t.Errorf("the debt ends with %v", err)
	}
}

// When the client is closed, no request helps any more. All debts end at once: the client
// of a cluster takes 0.1 s to say that it is closed, to each request.
func TestDebtsOfAClosedClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := new(ReleaseQueue)
		const n = 1000
		var tries atomic.Int32
		var ended sync.WaitGroup
		closed := protocol.NewReleaseFunc(
			func(context.Context) error { tries.Add(1); return redis.ErrClosed })
		for range n {
			ended.Add(1)
			d.Add(closed, time.Hour, 2*time.Hour, func(err error) {
				if err != redis.ErrClosed {
					t.Errorf("a debt ends with %v", err)
				}
				ended.Done()
			})
		}
		ended.Add(1)
		d.Add(closed, 0, time.Hour, func(error) { ended.Done() })
		ended.Wait()
		if got := tries.Load(); got != 1 {
			t.Errorf("%d requests were made, want 1", got)
		}
	})
}

// BenchmarkDebtsInAnOutage is a call that gives up while many others have, and the server does
// not answer.
func BenchmarkDebtsInAnOutage(b *testing.B) {
	d := new(ReleaseQueue)
	frozen := protocol.NewReleaseFunc(func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() })
	for range mostDebts / 2 {
		d.Add(frozen, 0, time.Hour, func(error) {})
	}
	for b.Loop() {
		d.Add(frozen, 0, time.Hour, func(error) {})
	}
}

// An ID is released a second time only if a request of it may still run.
func TestTraces(t *testing.T) {
	for name, c := range map[string]struct {
		answer protocol.Grant
		err    error
		want   RemoteState
	}{
		"a refused try":      {want: Clean},
		"a request not sent": {err: redis.ErrPoolTimeout, want: Clean},
		"a grant":            {answer: protocol.Grant{Granted: true}, want: Present},
		"a place":            {answer: protocol.Grant{Position: 1}, want: Present},
		"no answer":          {err: io.EOF, want: Unknown},
		"a repeated request": {answer: protocol.Grant{Granted: true, MayRunLate: true}, want: Unknown},
	} {
		synctest.Test(t, func(t *testing.T) {
			d, x, trace := new(ReleaseQueue), new(debtor), StateAfter(c.answer, c.err)
			trace.Merge(Clean) // a later request takes nothing back
			d.RepeatIfUnknown(trace, time.Minute, x.release)
			time.Sleep(time.Minute)
			if swept := x.tries.Load() > 0; trace != c.want || swept != (c.want == Unknown) {
				t.Errorf("%s leaves the trace %d, want %d; swept: %v", name, trace, c.want, swept)
			}
		})
	}
}
