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
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const ttl = 9 * time.Second

var errNetwork = errors.New("network error")

// A fixture is a lease with a fake clock and a fake Renewer.
type fixture struct {
	*lease.Lease
	t     *testing.T
	clock *clockwork.FakeClock
	start time.Time
	calls chan call
	log   *redistest.Log

	losses   atomic.Int64  // calls of OnLost
	taken    atomic.Int64  // calls of OnTaken
	handled  chan struct{} // receives a value after each renewal's result is handled
	testDone chan struct{} // closed when the test ends
}

// A call is a renewal that is waiting for its reply.
type call struct {
	at    time.Time
	ttl   time.Duration
	reply chan error
}

func start(t *testing.T, renewals time.Duration) *fixture {
	clock := clockwork.NewFakeClock()
	f := &fixture{t: t, clock: clock, start: clock.Now(), log: new(redistest.Log)}
	f.calls, f.handled = make(chan call, 100), make(chan struct{}, 100)
	f.testDone = make(chan struct{})
	l := new(lease.Lease)
	err := l.Start(f.config(clock, renewals), (*renewer)(f), clock.Now())
	if err != nil {
		t.Fatal(err)
	}
	f.Lease = l
	t.Cleanup(func() { close(f.testDone) })
	return f
}

func (f *fixture) config(clock clockwork.Clock, renewals time.Duration) *lease.Config {
	return &lease.Config{
		Clock: clock, Timers: clock, TTL: ttl, RenewFor: renewals,
	}
}

// A renewer is a fixture in the role of lease.Renewer.
type renewer fixture

func (s *renewer) Log(message string, err error) (write func()) {
	return func() { s.log.Logger().Warn(message, "key", "invoice:42", "error", err) }
}

func (s *renewer) Renew(_ context.Context, ttl time.Duration) (waiting bool, err error) {
	c := call{s.clock.Now(), ttl, make(chan error, 1)}
	s.calls <- c
	select {
	case err = <-c.reply:
	case <-s.testDone:
		err = errNetwork
	}
	return true, err
}

func (s *renewer) OnLost(error) bool {
	s.losses.Add(1)
	return true
}

func (s *renewer) OnTaken() { s.taken.Add(1) }

func (s *renewer) OnRenewal(time.Duration, error) {}

func (s *renewer) RenewAsync(ctx context.Context, ttl time.Duration, done func(error)) {
	_, err := s.Renew(ctx, ttl)
	done(err)
	s.handled <- struct{}{}
}

// advanceTo waits for the timer to be armed, then moves the clock to start+d.
func (f *fixture) advanceTo(d time.Duration) {
	f.t.Helper()
	redistest.Eventually(f.t, f.armed, "the timer is armed")
	f.clock.Advance(f.start.Add(d).Sub(f.clock.Now()))
}

// armed reports whether a timer is armed.
func (f *fixture) armed() bool {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	return f.clock.BlockUntilContext(ended, 1) == nil
}

// renewal returns the next renewal, which must have been sent at start+d.
func (f *fixture) renewal(d time.Duration) call {
	f.t.Helper()
	select {
	case c := <-f.calls:
		if at := c.at.Sub(f.start); at != d {
			f.t.Fatalf("a renewal was sent at %v, want %v", at, d)
		}
		return c
	case <-time.After(redistest.HangTimeout):
		f.t.Fatalf("no renewal was sent at %v", d)
		panic("unreachable")
	}
}

// wantDeadline waits until the deadline is start+d minus the margin for ttl.
func (f *fixture) wantDeadline(d, ttl time.Duration) {
	f.t.Helper()
	redistest.Eventually(f.t, func() bool {
		return f.Deadline().Sub(f.start) == d-lease.Margin(ttl)
	}, "the deadline is %v less the margin; it is %v", d, f.Deadline().Sub(f.start))
}

// waitEnd waits for the lease to end and returns the cause.
func (f *fixture) waitEnd() error {
	f.t.Helper()
	select {
	case <-f.Context().Done():
		return context.Cause(f.Context())
	case <-time.After(redistest.HangTimeout):
		f.t.Fatal("the lease does not end")
		panic("unreachable")
	}
}

// wantExpiry checks that a lease that was never renewed ends exactly at its deadline.
func (f *fixture) wantExpiry() {
	f.t.Helper()
	end := ttl - lease.Margin(ttl)
	f.advanceTo(end - 1)
	if err := f.Context().Err(); err != nil {
		f.t.Errorf("the lease ended before its deadline: %v", err)
	}
	f.advanceTo(end)
	if err := f.waitEnd(); !errors.Is(err, lease.ErrLost) {
		f.t.Errorf("the cause is %v", err)
	}
}

// wantIdle checks that no renewal was sent and no timer remains armed.
func (f *fixture) wantIdle() {
	f.t.Helper()
	redistest.Eventually(f.t, func() bool { return !f.armed() }, "no timer is armed")
	select {
	case c := <-f.calls:
		f.t.Errorf("a renewal was sent at %v", c.at.Sub(f.start))
	default:
	}
}

func TestRenewedEachThird(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, -1)
		f.wantDeadline(ttl, ttl)
		for at := ttl / 3; at <= 4*ttl; at += ttl / 3 {
			f.advanceTo(at - 1)
			f.advanceTo(at)
			c := f.renewal(at)
			if c.ttl != ttl {
				t.Fatalf("the renewal asks for %v, want %v", c.ttl, ttl)
			}
			c.reply <- nil
			f.wantDeadline(at+ttl, ttl)
		}
		if err := f.Context().Err(); err != nil {
			t.Errorf("a renewed lease ended: %v", err)
		}
		if err := f.Release(); err != nil {
			t.Error(err)
		}
		f.wantIdle()
	})
}

func TestFailedRenewalIsRetriedInsideTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, -1)
		f.advanceTo(3 * time.Second)
		f.renewal(3 * time.Second).reply <- errNetwork
		f.advanceTo(4500 * time.Millisecond)
		f.renewal(4500 * time.Millisecond).reply <- nil
		f.wantDeadline(4500*time.Millisecond+ttl, ttl)
		f.advanceTo(7500 * time.Millisecond)
		f.renewal(7500 * time.Millisecond).reply <- nil
		f.wantDeadline(7500*time.Millisecond+ttl, ttl)
		if err := f.Context().Err(); err != nil {
			t.Errorf("the lease ended: %v", err)
		}
		wantLog(t, f.log, "invoice:42", errNetwork.Error())
	})
}

// If the usual renewals have failed, there is exactly one more, shortly before the deadline.
func TestLastAttemptAtARenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, result := range []error{nil, errNetwork} {
			f := start(t, -1)
			attempt := func(at time.Duration, result error) {
				f.advanceTo(at)
				f.renewal(at).reply <- result
				<-f.handled
			}
			for _, at := range []time.Duration{3000, 4500, 6000, 7500} {
				attempt(at*time.Millisecond, errNetwork)
			}
			last := ttl - lease.Margin(ttl) - ttl/50
			attempt(last, result)
			if result == nil {
				f.wantDeadline(last+ttl, ttl)
			} else {
				f.wantExpiry()
				f.wantIdle()
			}
		}
	})
}

// The cause of an expired lease includes the last renewal's error, if it failed.
func TestFailedRenewalIsTheCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ranOut = "warlock: lease lost: it expired before a renewal succeeded"
		for failed, text := range map[bool]string{
			true: ranOut + ": the last renewal failed: network error", false: ranOut,
		} {
			f := start(t, -1)
			first, second := 3*time.Second, 4500*time.Millisecond
			f.advanceTo(first)
			f.renewal(first).reply <- errNetwork
			redistest.Eventually(t, func() bool { return f.log.String() != "" }, "it has failed")
			if !failed {
				f.advanceTo(second)
				f.renewal(second).reply <- nil
				f.wantDeadline(second+ttl, ttl)
			}
			f.clock.Advance(2 * ttl) // as if the process were paused
			err := f.waitEnd()
			if errors.Is(err, lease.ErrRenewalFailed) != failed ||
				errors.Is(err, errNetwork) != failed {
				t.Errorf("the cause is %v", err)
			}
			if !errors.Is(err, lease.ErrLost) || err.Error() != text {
				t.Errorf("the cause is %v, want %s", err, text)
			}
		}
	})
}

// Promise: the holder knows. The context is done by the deadline even if every
// call hangs, and a late reply changes nothing.
func TestPromiseTheHolderKnowsThoughCallsHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, -1)
		var hung []call
		for _, at := range []time.Duration{3000, 4500, 6000, 7500} {
			f.advanceTo(at * time.Millisecond)
			hung = append(hung, f.renewal(at*time.Millisecond))
		}
		f.wantExpiry()
		for _, c := range hung {
			c.reply <- nil
			<-f.handled
		}
		if n := f.losses.Load(); n != 1 { // although every renewal finds it lost
			t.Errorf("the loss is reported %d times", n)
		}
		if err := f.Release(); !errors.Is(err, lease.ErrLost) {
			t.Errorf("Release of a lost lease: %v", err)
		}
		f.wantIdle()
		wantLog(t, f.log, "lost", "invoice:42")
	})
}

// Promise: the holder knows. A process that was paused sees the loss on its
// first call, before any timer has run.
func TestPromiseTheHolderKnowsBeforeTimersRun(t *testing.T) {
	calls := map[string]func(l *lease.Lease) error{
		"Context": func(l *lease.Lease) error { return context.Cause(l.Context()) },
		"Release": (*lease.Lease).Release,
		"Extend":  func(l *lease.Lease) error { return extend(t, l, ttl) },
	}
	for name, use := range calls {
		t.Run(name, func(t *testing.T) {
			f := &fixture{t: t, clock: clockwork.NewFakeClock(), log: new(redistest.Log)}
			f.calls, f.testDone = make(chan call, 1), make(chan struct{})
			close(f.testDone) // a renewal fails instead of blocking
			l := new(lease.Lease)
			err := l.Start(f.config(stopped{f.clock}, -1), (*renewer)(f), f.clock.Now())
			if err != nil {
				t.Fatal(err)
			}
			f.clock.Advance(ttl - lease.Margin(ttl))
			if err := use(l); !errors.Is(err, lease.ErrLost) {
				t.Errorf("%s of a lease past its deadline: %v, want ErrLost", name, err)
			}
		})
	}
}

// stopped is a clock whose timers never fire, as in a process that just resumed.
type stopped struct{ *clockwork.FakeClock }

func (s stopped) AfterFunc(time.Duration, func()) clockwork.Timer {
	return s.FakeClock.AfterFunc(1000*time.Hour, func() {})
}

func TestTakenLeaseEndsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, -1)
		f.advanceTo(3 * time.Second)
		f.renewal(3 * time.Second).reply <- protocol.ErrNotHeld
		if err := f.waitEnd(); !errors.Is(err, lease.ErrTaken) {
			t.Errorf("the cause is %v, want ErrTaken", err)
		}
		if err := f.Release(); !errors.Is(err, lease.ErrLost) {
			t.Errorf("Release: %v", err)
		}
		f.wantIdle()
	})
}

func TestStaleReplyDoesNotShortenLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, -1)
		f.advanceTo(3 * time.Second)
		first := f.renewal(3 * time.Second)
		f.advanceTo(4500 * time.Millisecond)
		f.renewal(4500 * time.Millisecond).reply <- nil
		f.wantDeadline(4500*time.Millisecond+ttl, ttl)
		first.reply <- nil
		f.advanceTo(7500 * time.Millisecond)
		f.renewal(7500 * time.Millisecond).reply <- errNetwork
		f.wantDeadline(4500*time.Millisecond+ttl, ttl)
	})
}

func TestReleaseDuringRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, reply := range []error{nil, errNetwork, protocol.ErrNotHeld} {
			f := start(t, -1)
			f.advanceTo(3 * time.Second)
			c := f.renewal(3 * time.Second)
			if err := f.Release(); err != nil {
				t.Errorf("Release: %v", err)
			}
			c.reply <- reply
			if err := f.waitEnd(); err != context.Canceled {
				t.Errorf("the cause is %v, want context.Canceled", err)
			}
			if err := f.Release(); !errors.Is(err, protocol.ErrNotHeld) {
				t.Errorf("Release twice: %v", err)
			}
			f.wantIdle()
			if f.log.String() != "" {
				t.Errorf("a release was logged: %s", f.log)
			}
		}
	})
}

func TestStartAfterDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, clock: clockwork.NewFakeClock()}
		sent := f.clock.Now()
		f.clock.Advance(ttl - lease.Margin(ttl))
		err := new(lease.Lease).Start(f.config(f.clock, -1), (*renewer)(f), sent)
		if !errors.Is(err, lease.ErrLost) {
			t.Errorf("Start of a lease that has run out: %v, want ErrLost", err)
		}
		f.wantIdle()
	})
}

func TestWithoutRenewals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, 0)
		f.wantExpiry()
		f.wantIdle()
	})
}

func TestRenewalsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, 10*time.Second)
		for _, at := range []time.Duration{3, 6, 9} {
			f.advanceTo(at * time.Second)
			f.renewal(at * time.Second).reply <- nil
			f.wantDeadline(at*time.Second+ttl, ttl)
		}
		f.advanceTo(18*time.Second - lease.Margin(ttl))
		err := f.waitEnd()
		if !errors.Is(err, lease.ErrLost) || !strings.Contains(err.Error(), "WithMaxHold") {
			t.Errorf("the cause is %v, want ErrLost for WithMaxHold", err)
		}
		f.wantIdle()
	})
}

// The RenewFor period restarts for each holder.
func TestRenewalsEndForEachHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, ttl/3+1)
		f.advanceTo(ttl / 3)
		f.renewal(ttl / 3).reply <- nil
		f.wantDeadline(ttl/3+ttl, ttl)
		f.AddHolder(f.clock.Now()) // renewals now end 1 ns after 2/3 of the TTL
		f.advanceTo(2 * ttl / 3)
		f.renewal(2 * ttl / 3).reply <- nil
		f.wantDeadline(2*ttl/3+ttl, ttl)
		f.advanceTo(2*ttl/3 + ttl - lease.Margin(ttl))
		if err := f.waitEnd(); !strings.Contains(err.Error(), "WithMaxHold") {
			t.Errorf("the lease ended with %v", err)
		}
	})
}

// extend calls l.Extend, and checks that it passes on the waiting flag.
func extend(t *testing.T, l *lease.Lease, ttl time.Duration) error {
	waiting, err := l.Extend(t.Context(), ttl)
	if err == nil && !waiting {
		t.Error("Extend dropped the waiting flag")
	}
	return err
}

func TestExtend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, -1)
		answered := func(ttl time.Duration, reply error) error {
			t.Helper()
			done := make(chan error, 1)
			go func() { done <- extend(t, f.Lease, ttl) }()
			c := f.renewal(f.clock.Since(f.start))
			if c.ttl != ttl {
				t.Errorf("Extend asks for %v, want %v", c.ttl, ttl)
			}
			c.reply <- reply
			return <-done
		}
		if err := answered(time.Minute, nil); err != nil {
			t.Fatal(err)
		}
		f.wantDeadline(time.Minute, time.Minute)
		if err := answered(ttl, nil); err != nil {
			t.Fatal(err)
		}
		f.wantDeadline(time.Minute, time.Minute) // never shortened
		if err := answered(time.Hour, errNetwork); err != errNetwork {
			t.Fatalf("Extend: %v", err)
		}
		f.wantDeadline(time.Minute, time.Minute)

		// Renewals resume when 2/3 of the configured TTL is left.
		f.advanceTo(54 * time.Second)
		f.renewal(54 * time.Second).reply <- nil
		f.wantDeadline(54*time.Second+ttl, ttl)

		if err := answered(time.Minute, protocol.ErrNotHeld); !errors.Is(err, lease.ErrLost) {
			t.Errorf("Extend of a lease that was taken: %v", err)
		}
		if err := extend(t, f.Lease, time.Minute); !errors.Is(err, lease.ErrLost) {
			t.Errorf("Extend of a lost lease: %v", err)
		}
		f.wantIdle()
	})
}

// wantLog waits until the log contains all of parts.
func wantLog(t *testing.T, log *redistest.Log, parts ...string) {
	t.Helper()
	redistest.Eventually(t, func() bool {
		for _, part := range parts {
			if log.Count(part) == 0 {
				return false
			}
		}
		return true
	}, "the log contains %q", parts)
}

// A holder can be added only while the lease is held.
func TestAddHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, -1)
		f.wantJoin(f.clock.Now(), true)
		if err := f.Err(); err != nil {
			t.Errorf("a held lease: %v", err)
		}
		end := f.start.Add(ttl - lease.Margin(ttl))
		f.wantJoin(end.Add(-1), true)
		f.wantJoin(end, false)
		if err := f.Release(); err != nil {
			t.Fatal(err)
		}
		f.wantJoin(f.clock.Now(), false)
		if err := f.Err(); !errors.Is(err, protocol.ErrNotHeld) {
			t.Errorf("a released lease: %v, want ErrNotHeld", err)
		}
	})
}

// wantJoin checks that CanAddHolder(now) returns want, then calls AddHolder.
func (f *fixture) wantJoin(now time.Time, want bool) {
	f.t.Helper()
	if got := f.CanAddHolder(now); got != want {
		f.t.Errorf("CanAddHolder(start+%v) = %v, want %v", now.Sub(f.start), got, want)
	}
	f.AddHolder(now)
}

// CanAddHolder does not affect when renewals end.
func TestCanAddHolderHasNoSideEffects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, ttl/2)
		f.advanceTo(ttl / 3)
		f.renewal(ttl / 3).reply <- nil
		f.wantDeadline(ttl/3+ttl, ttl)
		if !f.CanAddHolder(f.clock.Now()) {
			t.Error("CanAddHolder is false for a renewed lease")
		}
		f.advanceTo(ttl / 2)
		if f.CanAddHolder(f.clock.Now()) {
			t.Error("CanAddHolder is true after renewals have ended")
		}
		if late := f.start.Add(time.Hour); f.CanAddHolder(late) || f.Context().Err() != nil {
			t.Errorf("CanAddHolder ended the lease: %v", f.Err())
		}
	})
}

// An added holder gets a full RenewFor period.
func TestAddHolderRestartsMaxHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, ttl/2)
		f.advanceTo(ttl / 3)
		f.renewal(ttl / 3).reply <- nil
		f.wantDeadline(ttl/3+ttl, ttl)
		f.wantJoin(f.clock.Now(), true) // renewals now end at ttl/3 + ttl/2
		f.advanceTo(2 * ttl / 3)
		f.renewal(2 * ttl / 3).reply <- nil
		f.wantDeadline(2*ttl/3+ttl, ttl)
		f.advanceTo(ttl)
		if f.CanAddHolder(f.clock.Now()) {
			t.Error("CanAddHolder is true after renewals have ended")
		}
		f.advanceTo(2*ttl/3 + ttl - lease.Margin(ttl))
		err := f.waitEnd()
		if !errors.Is(err, lease.ErrLost) || !errors.Is(f.Err(), lease.ErrLost) {
			t.Errorf("the lease ended with %v, then %v", err, f.Err())
		}
	})
}

// Adding a holder after renewals have ended restarts them.
func TestAddHolderAfterMaxHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, ttl/6)
		f.advanceTo(ttl / 2)
		f.AddHolder(f.clock.Now())
		f.renewal(ttl / 2).reply <- nil // overdue since ttl/3
		f.wantDeadline(ttl/2+ttl, ttl)
	})
}
