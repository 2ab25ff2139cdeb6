package contract_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestNameThatDoesNotResolveIsWaitedOut(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		var dials atomic.Int64
		client := s.Client(locktest.NoRetries, func(o *redis.Options) {
			o.DialerRetryTimeout = time.Millisecond
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if dials.Add(1) <= 10 {
					return nil, &net.DNSError{Err: "no such host", Name: "redis.example", IsNotFound: true}
				}
				return s.Dial(ctx, network, addr)
			}
		})
		m := warlock.NewMutex(client, locktest.Key, locktest.Long)
		_, err := m.TryLockContext(t.Context())
		if dns := new(net.DNSError); !errors.As(err, &dns) {
			t.Errorf("TryLockContext: %v, want the DNS error", err)
		}
		locktest.Lock(t, m)
	})
}

// Nobody listens at the server's address. A short wait says so, and a try soon.
func TestRefusedConnectionIsNamed(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) {
			o.Dialer = func(_ context.Context, network, _ string) (net.Conn, error) {
				return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
			}
		})
		m := warlock.NewMutex(client, locktest.Key, time.Second)
		for name, c := range map[string]struct {
			call   func() error
			within time.Duration
		}{
			"a wait": {func() error {
				ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
				defer cancel()
				return m.LockContext(ctx)
			}, 300 * time.Millisecond},
			"a try": {func() error { _, err := m.TryLockContext(t.Context()); return err }, 500 * time.Millisecond},
		} {
			began := time.Now()
			err := c.call()
			if !errors.Is(err, syscall.ECONNREFUSED) || !errors.Is(err, warlock.ErrUnavailable) {
				t.Errorf("%s: %v, want the refused connection", name, err)
			}
			if d := time.Since(began); d > c.within {
				t.Errorf("%s took %v", name, d)
			}
		}
	})
}

func TestServerThatForgetsScripts(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.Long)
		for range 3 {
			s.Do("SCRIPT", "FLUSH")
			l := locktest.Lock(t, m)
			s.Do("SCRIPT", "FLUSH")
			if err := l.Extend(t.Context(), 2*locktest.Long); err != nil {
				t.Error(err)
			}
			s.Do("SCRIPT", "FLUSH")
			if err := warlock.Extend(t.Context(), s.Client(), locktest.Key, l.ID(), 2*locktest.Long); err != nil {
				t.Error(err)
			}
			s.Do("SCRIPT", "FLUSH")
			locktest.Unlock(t, m)
		}
		locktest.Lock(t, m)
		s.Kill()
		s.Restart()
		locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
	})
}

// The holder is told at its next renewal that its key is gone, the key is not
// made again, and tokens do not fall.
func TestKeyDisappears(t *testing.T) {
	t.Parallel() // it mostly waits
	for name, begin := range map[string]func(*testing.T, *redistest.Server){
		"FLUSHALL": locktest.Command("FLUSHALL"), "DEL": locktest.Command("DEL", locktest.Key), "overwritten": locktest.Command("SET", locktest.Key, "thief", "PX", 50),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				m := locktest.NewMutex(s, 300*time.Millisecond)
				l := locktest.Lock(t, m)
				begin(t, s)
				locktest.Wait(t, l.Context().Done(), "the holder is told")
				if err := context.Cause(l.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
					t.Errorf("the cause is %v", err)
				}
				if got := s.Get(locktest.Key); got == l.ID() {
					t.Error("the key was made again")
				}
				s.Do("DEL", locktest.Key)
				if next := locktest.Lock(t, locktest.NewMutex(s, locktest.Long)); next.Fence() <= l.Fence() {
					t.Errorf("the token fell from %d to %d", l.Fence(), next.Fence())
				}
				if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
					t.Errorf("UnlockContext: %v", err)
				}
			})
		})
	}
}

// While Redis is away, the log does not blame the holder for the wait.
func TestOutageIsNoStuckHolder(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 2 * time.Second
		log := new(redistest.Log)
		locktest.Lock(t, locktest.NewMutex(s, ttl))
		m := warlock.NewMutex(s.Client(), locktest.Key, ttl, warlock.WithLogger(log.Logger()))
		ctx, cancel := context.WithTimeout(t.Context(), 5*ttl)
		defer cancel()
		done := locktest.Result(func() error { return m.LockContext(ctx) })
		queued(t, s)
		s.Kill()
		<-done
		if log.Count("behind one holder") > 0 {
			t.Errorf("Redis is away, and the log blames the holder:\n%s", log)
		}
	})
}

// A slow server gets no connection for each lock that wants to know why it does not answer.
func TestSlowServerIsDialledSeldom(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const locks, seconds = 100, 3
		var dials atomic.Int64
		client := s.Client(func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				dials.Add(1)
				return s.Dial(ctx, network, addr)
			}
		})
		client.AddHook(redistest.Before(func(redis.Cmder) { <-t.Context().Done() }))
		ctx, cancel := context.WithTimeout(t.Context(), seconds*time.Second)
		defer cancel()
		var calls sync.WaitGroup
		for i := range locks {
			m := warlock.NewMutex(client, fmt.Sprint("lock:", i), locktest.Long)
			calls.Go(func() {
				if err := m.LockContext(ctx); !errors.Is(err, warlock.ErrUnavailable) {
					t.Errorf("LockContext says %v", err)
				}
			})
		}
		calls.Wait()
		if n := dials.Load(); n == 0 || n > seconds {
			t.Errorf("%d locks have dialled %d times in %d seconds", locks, n, seconds)
		}
	})
}
