package notify

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An ear is a waiter that records its signals.
type ear struct {
	*Waiter
	signals chan Signal
}

// listen has an ear wait for lock.
func listen(b *Subscriber, id string, lock Prober) *ear {
	signals := make(chan Signal, 1000)
	w := b.Register(id, ListenerFunc(func(s Signal) { signals <- s }))
	w.Resume(lock)
	return &ear{w, signals}
}

// retry is the signal that asks a waiter to try again.
var retry Signal

// received returns the signals since the last call, once all goroutines are blocked.
func (w *ear) received() (signals []Signal) {
	for synctest.Wait(); len(w.signals) > 0; {
		signals = append(signals, <-w.signals)
	}
	return signals
}

// expect fails the test unless w has received these signals and no others.
func (w *ear) expect(t *testing.T, want ...Signal) {
	t.Helper()
	if got := w.received(); !slices.Equal(got, want) {
		t.Errorf("the waiter received %+v, want %+v", got, want)
	}
}

// key is the lock that the tests wait for.
const key = "invoice:42"

// prober returns the lock, as the waiters of b probe it.
func prober(t *testing.T, b *Subscriber) Prober {
	t.Helper()
	l, err := protocol.New(b.client, key)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// join adds a waiter to b, which opens at once.
func join(t *testing.T, b *Subscriber) (w *ear, id string) {
	t.Helper()
	id, _ = b.NewID("")
	open := b.Active()
	w = listen(b, id, prober(t, b))
	if !open {
		w.expect(t, retry)
	}
	if !b.Active() {
		t.Fatal("the mailbox is not open")
	}
	return w, id
}

// closed returns a function that reports whether b has no session.
func closed(b *Subscriber) func() bool {
	return func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return b.session == nil
	}
}

// asUser returns a client of s whose user has these ACL rules.
func asUser(s *redistest.Server, rules ...any) *redis.Client {
	s.Do(append([]any{"ACL", "SETUSER", "billing", "on", ">secret"}, rules...)...)
	return s.Client(func(o *redis.Options) { o.Username, o.Password = "billing", "secret" })
}

// subscriptions returns how many channels of mailboxes have a subscriber.
func subscriptions(t *testing.T, s *redistest.Server) int {
	t.Helper()
	channels, err := s.Admin.PubSubChannels(t.Context(), protocol.Channel("*")).Result()
	if err != nil {
		t.Fatal(err)
	}
	return len(channels)
}

// tell publishes the notice of a grant.
func tell(s *redistest.Server, id string, round, token int) {
	mailbox, _, _ := strings.Cut(id, ":")
	s.Do("PUBLISH", protocol.Channel(mailbox), fmt.Sprint(id, " ", round, " ", token, " ", key))
}

// One subscription serves all waiters of a client. It ends a second after the last.
func TestMailbox(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := newMailbox(s.Client())
		if b.NewID(""); b.Active() || subscriptions(t, s) != 0 {
			t.Error("the mailbox is open before anybody waits")
		}
		for range 2 { // the mailbox can open again
			first, id1 := join(t, b)
			second, id2 := join(t, b)
			if n := subscriptions(t, s); n != 1 {
				t.Errorf("%d subscriptions for two waiters", n)
			}
			tell(s, id2, 3, 7)
			s.Do("PUBLISH", protocol.Channel(b.name), "rubbish")
			tell(s, b.name+":0", 1, 1) // no waiter has this ID
			tell(s, id1, 4, 8)
			second.expect(t, Signal{Round: 3, Token: 7})
			first.expect(t, Signal{Round: 4, Token: 8})
			first.Unregister()
			b.closeIdle() // as the timer does if it fires late
			tell(s, id2, 5, 9)
			second.expect(t, Signal{Round: 5, Token: 9})
			second.Unregister()
			redistest.After(t, defaults.linger, func() bool {
				return subscriptions(t, s) == 0 && !b.Active()
			}, "the mailbox closes")
		}
	})
}

// When its connection breaks, the mailbox subscribes again. Waiters retry both
// times, because messages published in between are lost.
func TestSubscriptionIsOpenedAgain(t *testing.T) {
	for name, breaks := range map[string]func(*redistest.Server){
		"connection": (*redistest.Server).BreakSubscriptions,
		"server":     func(s *redistest.Server) { s.Pause(); s.Kill(); s.Restart() },
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				b := newMailbox(s.Client())
				w1, id := join(t, b)
				w2, _ := join(t, b)
				breaks(s)
				w1.expect(t, retry)
				redistest.Within(t, firstRetry, b.Active, "the mailbox opens again")
				tell(s, id, 2, 3)
				w1.expect(t, retry, Signal{Round: 2, Token: 3})
				w2.expect(t, retry, retry)
				w1.Unregister()
				w2.Unregister()
			})
		})
	}
}

// The mailbox probes a silent connection, and replaces it only if it is dead.
func TestSilentConnection(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		b := newMailbox(client)
		w, _ := join(t, b)
		count := probes(client)
		time.Sleep(10 * defaults.silence)
		w.expect(t)
		if n, _ := b.Subscription(); n != 1 || count.Load() != 10 {
			t.Errorf("%d subscriptions and %d probes, want 1 and 10", n, count.Load())
		}
		s.Link.DropMessages(true)
		redistest.After(t, defaults.silence+defaults.patience, func() bool { return !b.Active() },
			"the mailbox gives the connection up")
		s.Link.DropMessages(false)
		redistest.Within(t, firstRetry, b.Active, "the mailbox is open again")
		w.expect(t, retry, retry)
		w.Unregister()
	})
}

// A subscription is acknowledged when nobody waits any more. The mailbox closes
// at once, and opens for the next waiter.
func TestNobodyWaitsWhenAProbeIsDue(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := newMailbox(s.Client())
		id, _ := b.NewID("")
		lock := prober(t, b)
		s.Pause()
		w := listen(b, id, lock)
		w.Suspend()
		s.Resume()
		redistest.Eventually(t, closed(b), "the mailbox closes")
		if n, _ := b.Subscription(); n != 1 {
			t.Errorf("the mailbox subscribed %d times, want once", n)
		}
		w.Resume(lock)
		redistest.Eventually(t, b.Active, "the mailbox opens")
		w.Unregister()
	})
}

// To find a server may take for ever, for example if no Sentinel answers. The
// mailbox times out and retries.
func TestSubscriptionThatDoesNotConnect(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var stalls atomic.Bool
		client := s.Client(func(o *redis.Options) {
			o.DialTimeout = time.Hour
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if stalls.Swap(false) {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return s.Dial(ctx, network, addr)
			}
		})
		if err := client.Ping(t.Context()).Err(); err != nil { // probes have a connection
			t.Fatal(err)
		}
		stalls.Store(true)
		b := newMailbox(client)
		id, _ := b.NewID("")
		w := listen(b, id, prober(t, b))
		redistest.After(t, defaults.connect, func() bool { return b.Err() != nil }, "it times out")
		redistest.Within(t, firstRetry, b.Active, "the mailbox opens")
		w.Unregister()
	})
}

// The last waiter leaves while go-redis holds the subscription's mutex, to connect
// to a frozen server. To close the subscription then would stop a bubble's time.
func TestMailboxClosesWhileItConnects(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := newMailbox(s.Client(func(o *redis.Options) {
			o.ReadTimeout, o.MaxRetries = 2*time.Second, -1
		}))
		s.Pause()
		id, _ := b.NewID("")
		w := listen(b, id, prober(t, b))
		time.Sleep(2 * time.Second) // Subscribe fails, and Receive connects
		w.Unregister()
		redistest.After(t, defaults.linger, closed(b), "the mailbox closes")
	})
}

// expectDenied fails the test unless b stays closed, and reports why once. Then the
// user gets the right, and b must open at its next attempt.
func expectDenied(t *testing.T, s *redistest.Server, b *Subscriber, w *ear, right string) {
	t.Helper()
	w.expect(t, retry)
	if err := b.TakeErr(); err == nil || b.Active() {
		t.Errorf("the error is %v; open: %v", err, b.Active())
	}
	time.Sleep(firstRetry)
	w.expect(t, retry)
	if err := b.TakeErr(); err != nil {
		t.Errorf("the error was returned twice: %v", err)
	}
	s.Do("ACL", "SETUSER", "billing", right)
	redistest.Within(t, 2*firstRetry, b.Active, "the mailbox opens once the client is allowed")
}

func TestSubscriptionDenied(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		b := newMailbox(asUser(s, "~*", "+@all", "resetchannels"))
		id, _ := b.NewID("")
		w := listen(b, id, prober(t, b))
		s.WaitIdle()
		if err := b.Err(); err == nil || !strings.Contains(err.Error(), "NOPERM") {
			t.Errorf("the error is %v", err)
		}
		expectDenied(t, s, b, w, "allchannels")
		w.Unregister()
	})
}

// The mailbox of a client that may not publish does not open. The IDs say so
// after the first check. A later ID asks for another check.
func TestClientThatMayNotPublish(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		b := newMailbox(asUser(s, "~*", "allchannels", "+@all", "-publish"))
		newID := func(mute, checks bool) string {
			t.Helper()
			id, channel := b.NewID("")
			if strings.HasSuffix(id, "m") != mute || (channel == protocol.Channel(b.name)) != checks {
				t.Errorf("the ID is %s, with the channel %q to check", id, channel)
			}
			return id
		}
		newID(false, true)
		newID(false, true) // until the check is answered
		b.PublishChecked(errors.New("denied"))
		w := listen(b, newID(true, false), prober(t, b))
		expectDenied(t, s, b, w, "+publish")
		time.Sleep(defaults.publish)
		newID(true, true)
		b.PublishChecked(nil)
		newID(false, false)
		w.Unregister()
	})
}

// A forwarding prober publishes each probe on a replica, as replication would. The
// probe says that the master has no subscriber.
type forwarding struct {
	master  Prober
	replica *redistest.Server
}

func (f forwarding) Probe(ctx context.Context, mailbox string) (string, error) {
	f.replica.Admin.Publish(ctx, protocol.Channel(mailbox), "probe 0")
	return f.master.Probe(ctx, mailbox)
}

// The mailbox gives up a subscription on a replica, although messages arrive there.
// If the next one is on a replica too, the mailbox keeps it.
func TestMisplacedSubscription(t *testing.T) {
	for name, misplaced := range map[string]int64{"once": 1, "always": 1000} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, master *redistest.Server) {
				replica := redistest.StartInBubble(t)
				b := newMailbox(master.Client())
				lock := forwarding{prober(t, b), replica}
				var dials atomic.Int64
				b.client = master.Client(func(o *redis.Options) {
					o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
						if dials.Add(1) <= misplaced {
							return replica.Dial(ctx, network, addr)
						}
						return master.Dial(ctx, network, addr)
					}
				})
				id, _ := b.NewID("")
				w := listen(b, id, lock)
				w.expect(t, retry)
				redistest.Within(t, firstRetry, b.Active, "the mailbox opens")
				time.Sleep(10 * defaults.silence)
				if _, got := b.Subscription(); got != (misplaced == 1) || dials.Load() != 2 {
					t.Errorf("requests ask for it: %v, after %d subscriptions", got, dials.Load())
				}
				tell(master, id, 3, 4)
				tell(replica, id, 3, 4)
				w.expect(t, retry, Signal{Round: 3, Token: 4})
				w.Unregister()
			})
		})
	}
}

// An open mailbox subscribes anew if a server says that it has no subscriber of
// it. If that happens again, the mailbox keeps its subscription.
func TestServerHasNoSubscriber(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := newMailbox(s.Client())
		w, _ := join(t, b)
		subscription, asks := b.Subscription()
		if !asks || !w.OnRefusal(protocol.Grant{Subscribed: true}, subscription) {
			t.Error("the server has a subscriber, and the waiter will not be notified")
		}
		if w.OnRefusal(protocol.Grant{Subscribed: false}, subscription) || b.Active() {
			t.Error("the server has no subscriber, and the mailbox relies on it")
		}
		w.expect(t, retry)
		redistest.Within(t, firstRetry, b.Active, "the mailbox opens again")
		if w.OnRefusal(protocol.Grant{Subscribed: false}, subscription); !b.Active() {
			t.Error("the mailbox gave up a subscription for a refusal that concerns an earlier one")
		}
		subscription, _ = b.Subscription()
		told := w.OnRefusal(protocol.Grant{Subscribed: false}, subscription)
		if _, asks := b.Subscription(); !told || asks || !b.Active() {
			t.Error("the mailbox gave up a second subscription")
		}
		w.Unregister()
	})
}

// The mailbox releases a grant to an ID that is not registered. It does not
// release one to an ID that holds.
func TestGrantToNobody(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := newMailbox(s.Client())
		w, id := join(t, b)
		w.Suspend()
		s.Do("SET", key, id, "PX", 600_000)
		tell(s, id, 1, 5)
		w.expect(t, Signal{Round: 1, Token: 5})
		if s.Get(key) != id {
			t.Error("the mailbox released the lock of an ID that holds it")
		}
		other, _ := join(t, b) // keeps the mailbox open
		w.Unregister()
		tell(s, id, 1, 5)
		redistest.Eventually(t, func() bool { return s.Get(key) == "" }, "the lock is released")
		other.Unregister()
	})
}

// The mailbox closes when its client is closed.
func TestClientIsClosed(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		b := newMailbox(client)
		w, _ := join(t, b)
		w.Unregister()
		if err := client.Close(); err != nil {
			t.Fatal(err)
		}
		redistest.Within(t, firstRetry, closed(b), "the mailbox closes")
	})
}

// uncomparable is a client that cannot be the key of a map.
type uncomparable struct {
	redis.UniversalClient
	_ []int
}

// Each client has one mailbox.
func TestMailboxesOfClients(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		b := For(client)
		if For(client) != b || For(s.Client()) == b {
			t.Error("two clients share a mailbox, or one client has two")
		}
		if c := (uncomparable{UniversalClient: client}); For(c) == nil || For(c) == b {
			t.Error("a client that cannot be compared has no mailbox of its own")
		}
		runtime.KeepAlive(b)
	})
}

// A leads is a hook of a client that leads to its mailbox.
type leads struct {
	redis.Hook
	to *Subscriber
}

func (l leads) DialHook(next redis.DialHook) redis.DialHook          { return next }
func (l leads) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }
func (l leads) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

// A client is collected although one of its hooks leads to its mailbox.
func TestClientWhoseHookLeadsToItsMailboxIsCollected(t *testing.T) {
	var collected atomic.Bool
	func() {
		client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"})
		defer client.Close()
		b := For(client)
		client.AddHook(&leads{to: b})
		runtime.AddCleanup(b, func(c *atomic.Bool) { c.Store(true) }, &collected)
	}()
	redistest.Eventually(t, func() bool {
		runtime.GC()
		return collected.Load()
	}, "the mailbox is collected")
}

// Clients of one address have mailboxes of their own, if they differ in type.
func TestClientsOfOneAddress(t *testing.T) {
	type wrapper struct{ redis.Client }
	w := &wrapper{*redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"})}
	defer w.Close()
	inner, outer := For(&w.Client), For(w)
	if inner == outer || For(w) != outer || For(&w.Client) != inner {
		t.Error("two clients share a mailbox, or one client has two")
	}
}

// A client that is no pointer has one mailbox.
func TestClientByValue(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		type value struct{ redis.UniversalClient }
		client := value{s.Client()}
		if b := For(client); For(client) != b || For(value{s.Client()}) == b {
			t.Error("two clients share a mailbox, or one client has two")
		}
	})
}

func TestIDs(t *testing.T) {
	b := newMailbox(nil)
	seen := make(map[string]bool)
	for range 100 {
		id, _ := b.NewID("")
		if seen[id] || !strings.HasPrefix(id, b.name+":") {
			t.Errorf("ID %q", id)
		}
		seen[id] = true
	}
}

// A waiter that leaves does not end the wait of a later waiter of the same ID.
func TestWaitersOfOneID(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := For(s.Client())
		first, id := join(t, b)
		second := listen(b, id, prober(t, b))
		first.Unregister()
		tell(s, id, 3, 4)
		second.expect(t, Signal{Round: 3, Token: 4})
		second.Unregister()
	})
}
