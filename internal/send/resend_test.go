package send_test

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
	"github.com/warlock-go/warlock/internal/test/sendtest"
)

// The requests of a batch whose reply is lost are sent again. An acquisition then reports that a
// copy may still run, and a release allows for having run already.
func TestLostRepliesOfABatch(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		p := warm(t, s.Client())
		keys := numbered("lock:", 10)
		s.Link.FailNext(1, redistest.Disconnected)
		inOneBatch(t, p, keys, func(ctx context.Context, l *protocol.Lock) {
			if g, err := l.Acquire(ctx, request); !g.Granted || !g.MayRunLate {
				t.Errorf("acquire of %s: %+v, %v", l.Key(), g, err)
			}
		})
		s.Link.FailNext(1, redistest.Disconnected)
		inOneBatch(t, p, keys, func(ctx context.Context, l *protocol.Lock) {
			if err := l.NewRelease(holder).Try(ctx); err != nil || s.Get(l.Key()) != "" {
				t.Errorf("release of %s: %v", l.Key(), err)
			}
		})
		if g, err := pipelined(t, p, "calm").Acquire(t.Context(), request); err != nil || g.MayRunLate {
			t.Errorf("a request that was sent once: %+v, %v", g, err)
		}
	})
}

// An unanswered command is not sent again if its context has ended.
func TestNoRetryAfterContextEnds(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		p := warm(t, client)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) { t.Error("it was sent again") }))
		client.AddHook(onBatch(func(cmds []redis.Cmder, _ func([]redis.Cmder) error) error {
			if ctx.Err() != nil {
				t.Error("it was sent again in a batch")
			}
			cancel()
			s.WaitIdle()
			cmds[0].SetErr(io.ErrUnexpectedEOF)
			return io.ErrUnexpectedEOF
		}))
		c := send.Echo("lock")
		c.Retry = send.Tracked
		c.Call = new(send.Call) // so that Send waits for the result
		sendtest.Together(ctx, func(ctx context.Context) {
			if err := (sendtest.Sender{Sender: p}).Send(ctx, c).Err; !driver.IsUnanswered(err) {
				t.Errorf("got %v, want an unanswered command", err)
			}
		})
	})
}

// A batch that hangs is not sent again once a command in it is unwanted. The others are.
func TestAsyncCommandIsResentWithoutItsBatch(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		p := send.NewPipeline(client)
		s.Link.FailNext(1, redistest.Dropped)
		brief, cancel := context.WithTimeout(t.Context(), 100*ms)
		defer cancel()
		results := make(chan driver.Result, 1)
		p.SendAsync(brief, send.Echo("unwanted"), ms, func(driver.Result) {})
		p.SendAsync(t.Context(), send.Echo("wanted"), ms, func(r driver.Result) { results <- r })
		began := time.Now()
		if r := <-results; r.Reply != "wanted" || time.Since(began) > time.Second {
			t.Errorf("got %v after %v", r, time.Since(began))
		}
	})
}

// A server may be promoted in the middle of a batch. Only the rejected command is sent again: a
// second reply to the others would hide that they have taken or released a lock. If the connection
// breaks instead, they are sent again with it.
func TestBatchThatIsPartlyRejectedAsReadOnly(t *testing.T) {
	for breaks, want := range map[bool]int{false: 1, true: 3} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := s.Client(func(o *redis.Options) { o.MaxRetries = -1 })
			p := warm(t, client)
			var sizes []int
			client.AddHook(onBatch(func(cmds []redis.Cmder, next func([]redis.Cmder) error) error {
				if sizes = append(sizes, len(cmds)); len(sizes) > 1 {
					return next(cmds)
				}
				cmds[0].SetErr(readOnlyError{})
				if breaks {
					s.Link.HangUp()
				}
				return cmp.Or(next(cmds[1:]), cmds[0].Err())
			}))
			inOneBatch(t, p, numbered("lock:", 3), func(ctx context.Context, l *protocol.Lock) {
				if err := (sendtest.Sender{Sender: p}).Send(ctx, send.Echo(l.Key())).Err; err != nil {
					t.Error(err)
				}
			})
			if len(sizes) < 2 || sizes[1] != want {
				t.Errorf("the batches had %v commands, want %d in the second", sizes, want)
			}
		})
	}
}

type readOnlyError struct{}

func (readOnlyError) Error() string { return "READONLY You can't write to a read only replica." }
func (readOnlyError) RedisError()   {}

// slowReply is late enough for a request to be sent again.
const slowReply = 1200 * time.Millisecond

// The first reply to a merged script answers its requests, and one that it has skipped is sent
// alone. Each caller learns that a copy may still run.
func TestMergedTriesThatAreSentTwice(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		p := send.NewPipeline(client)
		acquireBatch(t, p, "other", "free", "taken") // sets the fences
		s.Do("DEL", "free")
		time.Sleep(time.Millisecond)
		client.AddHook(redistest.DelayLockReplies(slowReply))
		inOneBatch(t, p, []string{"free", "taken", "new"}, func(ctx context.Context, l *protocol.Lock) {
			g, err := l.Acquire(ctx, protocol.Request{ID: holder, TTL: anHour})
			if err != nil || g.Granted != (l.Key() != "taken") || !g.MayRunLate {
				t.Errorf("try of %s: %+v, %v", l.Key(), g, err)
			}
		})
		time.Sleep(time.Minute) // for the copies
	})
}

// Either reply ends the releases. The copy finds the IDs gone, which does not mean that their
// leases were lost.
func TestMergedReleasesThatAreSentTwice(t *testing.T) {
	for _, first := range []string{"original", "copy"} {
		t.Run("the "+first+" is answered first", func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				p := send.NewPipeline(client)
				release := func(ctx context.Context, l *protocol.Lock) {
					if err := l.NewRelease(holder).Uncontended().Try(ctx); err != nil {
						t.Errorf("release of %s: %v", l.Key(), err)
					}
				}
				keys := []string{"a", "b"}
				acquireBatch(t, p, holder, keys...)
				inOneBatch(t, p, keys, release) // earns the credit to merge
				acquireBatch(t, p, holder, keys...)
				var merged atomic.Int32
				client.AddHook(onBatch(func(cmds []redis.Cmder, next func([]redis.Cmder) error) error {
					if redistest.MergedRequests(cmds[0]) > 0 && (merged.Add(1) == 1 || first == "original") {
						defer time.Sleep(slowReply)
					}
					return next(cmds)
				}))
				inOneBatch(t, p, keys, release)
				time.Sleep(time.Minute) // for the copies
				if n := merged.Load(); n < 2 {
					t.Errorf("the merged script was sent %d times, want a copy", n)
				}
				if left := s.Get("a") + s.Get("b"); left != "" {
					t.Errorf("still held by %s", left)
				}
			})
		})
	}
}

// A request may take several round trips. One whose caller has timed out meanwhile is not sent,
// because that caller may already have released its ID for the last time.
func TestBatchDropsObsoleteRequests(t *testing.T) {
	const roundTrip = 200 * time.Millisecond
	for name, c := range map[string]struct {
		variant string
		flushed bool
	}{
		"skipped by a merged script": {variant: "hook"},
		"without pipelines":          {variant: "hook without pipelines"},
		"after NOSCRIPT":             {variant: "hook", flushed: true},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				const prefix = "app:"
				p := send.NewPipeline(redistest.Variants[c.variant](s.Client(), prefix))
				keys := []string{"a", "b", "c"}
				acquireBatch(t, p, holder, "x")
				acquireBatch(t, p, holder, "y")
				if c.flushed { // the merged script would grant these keys
					keys = []string{"x", "y"}
					s.Do("DEL", prefix+"x", prefix+"y")
					time.Sleep(time.Millisecond)
					acquireBatch(t, p, holder, keys...) // its first run sends the source
					s.Do("DEL", prefix+"x", prefix+"y")
					s.Do("SCRIPT", "FLUSH")
				}
				r := protocol.Request{ID: holder, TTL: anHour}
				s.Link.SetDelay(roundTrip / 2)
				inOneBatch(t, p, keys, func(ctx context.Context, l *protocol.Lock) {
					ctx, cancel := context.WithTimeout(ctx, roundTrip*3/4)
					defer cancel()
					if _, err := l.Acquire(ctx, r); !driver.IsNotSent(err) {
						t.Errorf("acquire of %s: %v, want it not to be sent", l.Key(), err)
					}
				})
				time.Sleep(time.Minute)
				held := slices.DeleteFunc(keys, func(key string) bool { return s.Get(prefix+key) == "" })
				if len(held) > 0 {
					t.Errorf("held keys: %q", held)
				}
			})
		})
	}
}

// RenewAsync recovers from SCRIPT FLUSH, and reports a lock that has another holder.
func TestRenewAsync(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		l := pipelined(t, warm(t, s.Client()), "lock")
		s.Do("SET", "lock", holder, "PX", 60000)
		s.Do("SCRIPT", "FLUSH")
		if err := renewAsync(l); err != nil || s.TTL("lock") <= time.Minute {
			t.Errorf("%v, and the lock lives for %v", err, s.TTL("lock"))
		}
		s.Do("SET", "lock", "another", "PX", 60000)
		if err := renewAsync(l); !errors.Is(err, protocol.ErrNotHeld) {
			t.Errorf("renewal of another's lock: %v", err)
		}
	})
}
