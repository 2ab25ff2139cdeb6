package lease_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
)

const (
	ttl     = 9 * time.Second
	forever = -1 // as a Config.RenewFor
)

// valid is how long a lease lasts after a request.
var valid = ttl - lease.Margin(ttl)

var errNetwork = errors.New("network error")

// A reply answers a renewal. ctx ends with the lease.
type reply func(ctx context.Context) error

func succeeds(context.Context) error { return nil }
func fails(context.Context) error    { return errNetwork }
func refuses(context.Context) error  { return protocol.ErrNotHeld }

// hangs succeeds, but only after the lease has ended.
func hangs(ctx context.Context) error {
	<-ctx.Done()
	return nil
}

// A server is a lease.Renewer that gives its replies in order, and then repeats the last.
type server struct {
	replies []reply

	renewals, losses, taken, lines atomic.Int64
}

func (s *server) Renew(ctx context.Context, _ time.Duration) (waiting bool, err error) {
	n := min(int(s.renewals.Add(1)), len(s.replies))
	return false, s.replies[n-1](ctx)
}

func (s *server) RenewAsync(ctx context.Context, ttl time.Duration, done func(error)) {
	_, err := s.Renew(ctx, ttl)
	done(err)
}

func (s *server) OnRenewal(time.Duration, error) {}
func (s *server) OnLost(error) bool              { return s.losses.Add(1) > 0 }
func (s *server) OnTaken()                       { s.taken.Add(1) }
func (s *server) Log(string, error) func()       { return func() { s.lines.Add(1) } }

// start starts a lease on the clock of a bubble.
func start(t *testing.T, renewFor time.Duration, replies ...reply) (*lease.Lease, *server) {
	t.Helper()
	l, s := new(lease.Lease), &server{replies: replies}
	clock := lease.RealClock
	config := &lease.Config{Clock: clock, Timers: clock, TTL: ttl, RenewFor: renewFor}
	l.Start(config, s, time.Now())
	t.Cleanup(func() { _ = l.Release() })
	return l, s
}

// wantLoss checks that l is lost exactly d from now, and that the cause contains text.
func wantLoss(t *testing.T, l *lease.Lease, d time.Duration, text string) {
	t.Helper()
	began, ctx := time.Now(), l.Context()
	select {
	case <-ctx.Done():
	case <-time.After(time.Hour):
	}
	took, cause := time.Since(began), context.Cause(ctx)
	if took != d || !errors.Is(cause, lease.ErrLost) || !strings.HasSuffix(cause.Error(), text) {
		t.Errorf("after %v the cause is %v, want %q after %v", took, cause, text, d)
	}
}

// There are three retries, and a last attempt shortly before the deadline.
func TestFailedRenewalIsRetriedInsideTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := start(t, forever, fails, fails, fails, fails, succeeds)
		time.Sleep(3 * ttl)
		if err := l.Err(); err != nil {
			t.Errorf("the lease ended: %v", err)
		}
	})
}

// The context ends on time and says why, whatever happens to the renewals. A reply that comes
// later changes nothing.
func TestPromiseTheHolderKnows(t *testing.T) {
	const unrenewed = "expired before a renewal succeeded"
	for name, c := range map[string]struct {
		renewFor time.Duration
		replies  []reply
		lasts    time.Duration
		cause    string
	}{
		"all hang":      {forever, []reply{hangs}, valid, unrenewed},
		"all fail":      {forever, []reply{fails}, valid, "the last renewal failed: network error"},
		"an old error":  {forever, []reply{fails, succeeds, hangs}, ttl/2 + valid, unrenewed},
		"not the owner": {forever, []reply{refuses}, ttl / 3, lease.ErrTaken.Error()},
		"no renewal":    {0, []reply{succeeds}, valid, "renewal is disabled"},
		"a limit":       {ttl + 1, []reply{succeeds}, ttl + valid, "WithMaxHold limit was reached"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, s := start(t, c.renewFor, c.replies...)
				wantLoss(t, l, c.lasts, c.cause)
				sent := s.renewals.Load()
				time.Sleep(ttl)
				if late, losses := s.renewals.Load()-sent, s.losses.Load(); late != 0 || losses != 1 {
					t.Errorf("%d renewals after the loss, which is reported %d times", late, losses)
				}
				if err := l.Release(); !errors.Is(err, lease.ErrLost) {
					t.Errorf("Release of a lost lease: %v", err)
				}
			})
		})
	}
}

// A process that was paused sees the loss on its first call, before any timer has run.
func TestPromiseTheHolderKnowsBeforeTimersRun(t *testing.T) {
	clock, s := clockwork.NewFakeClock(), &server{replies: []reply{fails}}
	stopped := clockwork.NewFakeClock()
	config := &lease.Config{Clock: clock, Timers: stopped, TTL: ttl, RenewFor: forever}
	for name, call := range map[string]func(l *lease.Lease) error{
		"Context": func(l *lease.Lease) error { return context.Cause(l.Context()) },
		"Release": (*lease.Lease).Release,
		"Extend": func(l *lease.Lease) error {
			_, err := l.Extend(t.Context(), ttl)
			return err
		},
		"CheckInTime": func(*lease.Lease) error { return config.CheckInTime(clock.Now().Add(-valid)) },
		"a late Start": func(*lease.Lease) error {
			late := new(lease.Lease)
			late.Start(config, s, clock.Now().Add(-valid))
			return late.Err()
		},
	} {
		l := new(lease.Lease)
		l.Start(config, s, clock.Now())
		clock.Advance(valid)
		if err := call(l); !errors.Is(err, lease.ErrLost) {
			t.Errorf("%s at the deadline: %v, want ErrLost", name, err)
		}
	}
}

// The reply to a renewal arrives after the reply to its retry.
func TestStaleReplyDoesNotShortenLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := func(context.Context) error {
			time.Sleep(ttl / 4)
			return nil
		}
		l, _ := start(t, forever, slow, succeeds, fails)
		wantLoss(t, l, ttl/2+valid, errNetwork.Error())
	})
}

func TestReleaseDuringRenewal(t *testing.T) {
	for _, result := range []error{nil, errNetwork, protocol.ErrNotHeld} {
		synctest.Test(t, func(t *testing.T) {
			l, s := start(t, forever, func(ctx context.Context) error {
				<-ctx.Done()
				return result
			})
			time.Sleep(ttl/3 + time.Millisecond)
			if err := l.Release(); err != nil {
				t.Errorf("Release: %v", err)
			}
			time.Sleep(ttl)
			if cause := context.Cause(l.Context()); cause != context.Canceled {
				t.Errorf("the cause is %v, want context.Canceled", cause)
			}
			if s.renewals.Load() != 1 || s.lines.Load() != 0 || l.CanAddHolder(time.Now()) {
				t.Errorf("after the reply %v, the lease is renewed, logged or joinable", result)
			}
		})
	}
}

// Only a successful Extend moves the deadline, and never back. Renewals resume before it.
func TestExtend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, s := start(t, forever, succeeds, succeeds, fails, succeeds, refuses)
		for _, c := range []struct {
			ttl  time.Duration
			want error
		}{{time.Minute, nil}, {ttl, nil}, {time.Hour, errNetwork}} {
			_, err := l.Extend(t.Context(), c.ttl)
			left := time.Until(l.Deadline())
			if err != c.want || left != time.Minute-lease.Margin(time.Minute) {
				t.Errorf("Extend(%v): %v, and %v are left", c.ttl, err, left)
			}
		}
		time.Sleep(time.Minute - ttl/2)
		if n := s.renewals.Load() - 3; n != 1 {
			t.Errorf("%d renewals, want 1", n)
		}
		if _, err := l.Extend(t.Context(), ttl); !errors.Is(err, lease.ErrTaken) {
			t.Errorf("Extend of a lease that was taken: %v", err)
		}
	})
}

func TestNoHolderJoinsALeaseThatHasEnded(t *testing.T) {
	for _, renewFor := range []time.Duration{forever, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			l, _ := start(t, renewFor, succeeds)
			if end := l.Deadline(); !l.CanAddHolder(end.Add(-1)) || l.CanAddHolder(end) {
				t.Errorf("RenewFor %v: joining does not end at the deadline", renewFor)
			}
			l.MarkTaken()
			if l.CanAddHolder(time.Now()) {
				t.Errorf("RenewFor %v: a holder can join a lost lease", renewFor)
			}
		})
	}
}

// A new holder gets a full RenewFor period, even if renewals have ended.
func TestAddHolderRestartsMaxHold(t *testing.T) {
	const renewFor = 4 * time.Second // allows the renewal after 3 s
	for _, c := range []struct {
		joins, lastRenewal time.Duration
	}{{3500 * time.Millisecond, 6 * time.Second}, {7 * time.Second, 10 * time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			l, _ := start(t, renewFor, succeeds)
			time.Sleep(c.joins)
			if got := l.CanAddHolder(time.Now()); got != (c.joins < renewFor) {
				t.Errorf("CanAddHolder after %v = %v", c.joins, got)
			}
			l.AddHolder(time.Now())
			time.Sleep(c.lastRenewal - c.joins + time.Second)
			if left := time.Until(l.Deadline()); left.Round(time.Millisecond) != valid-time.Second {
				t.Errorf("a second after the last renewal is due, %v are left", left)
			}
			wantLoss(t, l, time.Until(l.Deadline()), "WithMaxHold limit was reached")
		})
	}
}

// OnTaken may release the lock, so it waits until the context of Do is canceled.
func TestOnTakenFollowsBoundContexts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, s := start(t, 0)
		proceed := make(chan struct{})
		l.Bind(func(error) { <-proceed })
		l.MarkTaken()
		synctest.Wait()
		early := s.taken.Load()
		close(proceed)
		synctest.Wait()
		if all := s.taken.Load(); early != 0 || all != 1 {
			t.Errorf("OnTaken was called %d times, %d of them too early", all, early)
		}
	})
}

// A loss cancels the contexts that are still bound, whichever others were unbound or canceled.
func TestUnbindLeavesTheOthersBound(t *testing.T) {
	const n = 4
	for pair := range n * n {
		synctest.Test(t, func(t *testing.T) {
			l, _ := start(t, 0)
			earlier := l.Bind(func(cause error) {
				if cause != context.Canceled {
					t.Errorf("CancelBound gives the cause %v", cause)
				}
			})
			l.CancelBound()
			var lost [n]bool
			var bindings [n]*lease.Binding
			for i := range bindings {
				bindings[i] = l.Bind(func(cause error) { lost[i] = cause == lease.ErrTaken })
			}
			first, second := pair/n, pair%n
			l.Unbind(earlier)
			l.Unbind(bindings[first])
			l.Unbind(bindings[second])
			l.MarkTaken()
			synctest.Wait()
			for i, got := range lost {
				if want := i != first && i != second; got != want {
					t.Errorf("without %d and %d: %d canceled = %v, want %v", first, second, i, got, want)
				}
			}
			if l.Bind(func(error) {}) != nil {
				t.Error("a context was bound to a lost lease")
			}
		})
	}
}
