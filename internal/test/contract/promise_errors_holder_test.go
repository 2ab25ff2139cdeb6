package contract_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The error for a busy lock names the holder.
func TestBusyError(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		holder := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner("api-7/4711"))
		lease := locktest.Lock(t, holder)
		f := newLocker(s.Client(), locktest.LongTTL, warlock.WithRetry(2, time.Millisecond))
		err := f.LockContext(locktest.Context(t))
		var busy *warlock.BusyError
		if !errors.Is(err, warlock.ErrNotAcquired) || !errors.As(err, &busy) {
			t.Fatalf("LockContext: %v, want an ErrNotAcquired with a BusyError", err)
		}
		if busy.Key != locktest.Key || busy.Holder != lease.ID() || busy.Owner != "api-7/4711" ||
			busy.Remaining != locktest.LongTTL-time.Millisecond {
			t.Errorf("BusyError is %+v", *busy)
		}
		locktest.Contains(t, err.Error(), `"`+locktest.Key+`"`,
			"held by api-7/4711, whose lease has ", " left")
		if strings.Count(err.Error(), "warlock: ") != 1 {
			t.Errorf("the error is %q", err)
		}
		locktest.Unlock(t, holder)
	})
}

// If the key stores data, errors and the log say so without revealing the data.
func TestKeyThatStoresData(t *testing.T) {
	const ttl = time.Second
	for value, lasts := range map[string]time.Duration{
		`{"name":"Ann"}`: time.Hour, "Ann Smith": time.Hour, "Ann": 0,
		strings.Repeat("Ann", 1000): time.Hour,
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			var log redistest.Log
			s.Do("SET", locktest.Key, value)
			if lasts > 0 {
				s.Do("PEXPIRE", locktest.Key, lasts.Milliseconds())
			}
			m := locktest.NewMutex(s, ttl, warlock.WithLogger(log.Logger()))
			err := callWithin(3*ttl, m.LockContext)
			wantBusy(t, err)
			for _, text := range []string{fmt.Sprint(err), log.String()} {
				locktest.Contains(t, text, locktest.Key, "not a lock")
				if strings.Contains(text, "Ann") {
					t.Errorf("the text reveals the data: %s", text)
				}
			}
		})
	}
}

// A waiter's last refusal names a holder of its own client, which has since released the lock.
func TestBusyErrorNamesNoHolderThatHasLeft(t *testing.T) {
	for _, byID := range []bool{false, true} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := s.Client()
			own, lock := mustAcquire(t, client), mutexOf(client).LockContext
			next := locktest.Begin(t, mutexOf(s.Client()).LockContext)
			locktest.Begin(t, lock)
			if byID {
				mustMatch(t, warlock.Release(t.Context(), client, locktest.Key, own.ID()), nil)
			} else {
				wantRelease(t, own, nil)
			}
			next.Succeeds()
			var busy warlock.BusyError
			err := callWithin(farTrip, lock)
			if !errors.As(err, &busy) || busy != (warlock.BusyError{Key: locktest.Key}) {
				t.Errorf("%v, want a BusyError without a holder (released by ID: %v)", err, byID)
			}
			locktest.Contains(t, fmt.Sprint(err), "its current holder is unknown")
		})
	}
}

// A holder has not left while its minimum hold lasts.
func TestBusyErrorNamesAMinimumHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		own := mustAcquire(t, client, warlock.WithMinHold(time.Hour), warlock.WithOwner("cron"))
		wait := locktest.Go(func() error { return callWithin(farTrip, useAcquire(client).once) })
		s.WaitIdle()
		wantRelease(t, own, nil)
		locktest.Contains(t, fmt.Sprint(<-wait), "held by cron")
	})
}

// The error of a call that has waited for its own caller says so, however deeply it is nested.
func TestErrorSaysNotReentrant(t *testing.T) {
	const hint = "not reentrant"
	eachDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		k := locktest.NewKeyed(s, locktest.LongTTL)
		mustMatch(t, newDo(s.Client())(t.Context(), func(ctx context.Context) error {
			return k.Do(ctx, "other", func(ctx context.Context) error {
				for _, view := range []*warlock.Keyed{k.WithMaxWait(0), k.WithMaxWait(time.Second)} {
					for _, id := range []string{"other", locktest.ID} {
						for _, err := range []error{
							view.Do(ctx, id, noWork), view.DoAll(ctx, []string{"0", id}, noWork),
						} {
							wantOnly(t, err, warlock.ErrNotAcquired)
							locktest.Contains(t, err.Error(), hint)
						}
						if err := view.Do(t.Context(), id, noWork); strings.Contains(err.Error(), hint) {
							t.Errorf("another caller got %v", err)
						}
					}
				}
				return nil
			})
		}), nil)
	})
}

// If a waiting writer blocks a reader, the reader's error says so. The holder, the writer and the
// reader may be in the same process or in different ones.
func TestErrorNamesAWaitingWriter(t *testing.T) {
	const hint = "a writer is waiting"
	for _, processes := range [][3]int{{0, 0, 0}, {0, 0, 1}, {0, 1, 0}, {0, 1, 1}, {0, 1, 2}} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			rws := []*warlock.RWMutex{rwOf(s.Client()), rwOf(s.Client()), rwOf(s.Client())}
			holder, writer, reader := rws[processes[0]], rws[processes[1]], rws[processes[2]]
			holder.RLock()
			written := locktest.Go(func() error { return writer.Do(t.Context(), noWork) })
			time.Sleep(time.Second)
			for _, d := range []time.Duration{0, time.Second} {
				for _, err := range []error{
					reader.WithMaxWait(d).RDo(t.Context(), noWork),
					warlock.Do(t.Context(), s.Client(), locktest.Key, locktest.LongTTL, noWork,
						warlock.WithShared(), warlock.WithMaxWait(d)),
				} {
					if !strings.Contains(fmt.Sprint(err), hint) {
						t.Errorf("in processes %v, after %v: %v", processes, d, err)
					}
				}
				if err := reader.WithMaxWait(d).Do(t.Context(), noWork); strings.Contains(err.Error(), hint) {
					t.Errorf("in processes %v, a writer got %v", processes, err)
				}
			}
			holder.RUnlock()
			succeedsAtOnce(t, s, written, "the writer has the lock")
		})
	}
}
