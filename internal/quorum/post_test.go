package quorum

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A stage is a lock of 3 servers. Tests look at the last of them.
type stage struct {
	*Lock
	t       *testing.T
	servers []*miniredis.Miniredis
	client  redis.UniversalClient // of the last server

	mu     sync.Mutex // guards the following
	sent   []string   // the kinds of the requests to the last server
	befall func(kind string) error
}

func onStage(t *testing.T, test func(t *testing.T, s *stage)) {
	t.Helper()
	inBubble(t, func(t *testing.T, servers []*miniredis.Miniredis, clients []redis.UniversalClient) {
		q := newQuorum(clients, false)
		l, err := q.Lock(q.Senders(send.Direct), "k")
		if err != nil {
			t.Fatal(err)
		}
		s := &stage{Lock: l, t: t, servers: servers, client: clients[2]}
		s.ask("first", 0, true) // the servers know the scripts then
		s.release("first")
		time.Sleep(time.Second)
		s.client.AddHook(redistest.Hook{Process: s.process})
		test(t, s)
	})
}

func (s *stage) process(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
	var kind string
	switch {
	case redistest.IsRepair(cmd):
		kind = "refill"
	case redistest.IsBallot(cmd):
		kind = "ballot"
	case redistest.IsVoteReturn(cmd):
		kind = "release"
	default:
		return next(ctx, cmd)
	}
	s.mu.Lock()
	s.sent = append(s.sent, kind)
	befall := s.befall
	s.mu.Unlock()
	if befall != nil {
		if err := befall(kind); err != nil {
			return err
		}
	}
	return next(ctx, cmd)
}

// meets has f called before each request of that kind to the last server. Its error is the answer.
func (s *stage) meets(kind string, f func() error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.befall = func(of string) error {
		if of != kind {
			return nil
		}
		return f()
	}
}

func delay(d time.Duration) func() error { return func() error { <-time.After(d); return nil } }

func breaks() error { return errBroken }

// requests returns the requests to the last server since the last call, when d has passed.
func (s *stage) requests(d time.Duration) string {
	time.Sleep(d)
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() { s.sent = nil }()
	return strings.Join(s.sent, " ")
}

// expect fails the test unless, when d has passed, the last server has got these requests and
// has that holder.
func (s *stage) expect(d time.Duration, requests, holder string) {
	s.t.Helper()
	sent := s.requests(d)
	has, _ := s.servers[2].Get("k")
	if !regexp.MustCompile("^"+requests+"$").MatchString(sent) || has != holder {
		s.t.Errorf("the server got %q and has %q, want %q and %q", sent, has, requests, holder)
	}
}

func (s *stage) ask(id string, round int64, granted bool) protocol.Grant {
	s.t.Helper()
	g, err := s.Acquire(s.t.Context(), protocol.Request{ID: id, TTL: time.Minute, Round: round})
	if err != nil || g.Granted != granted {
		s.t.Fatalf("the answer to %s is %+v, %v", id, g, err)
	}
	return g
}

func (s *stage) release(id string) {
	s.t.Helper()
	if err := s.NewRelease(id, 0).Try(s.t.Context()); err != nil {
		s.t.Fatal(err)
	}
	s.End(id)
}

// take has another ID hold the lock on some servers.
func (s *stage) take(servers ...int) {
	for _, i := range servers {
		if err := s.servers[i].Set("k", "other"); err != nil {
			s.t.Fatal(err)
		}
	}
}

// A release follows the ballot of its ID. IDs that come and go meanwhile cost the server nothing.
func TestSlowServerSkipsWhatIsOver(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.meets("ballot", delay(100*time.Millisecond))
		for i := range 20 {
			s.ask(fmt.Sprint(i), 0, true)
			s.release(fmt.Sprint(i))
		}
		s.ask("last", 0, true)
		s.expect(0, "ballot", "")
		s.expect(5*time.Second, "release refill", "last")
		s.release("last")
		s.expect(0, "release", "")
		if ids, posts := len(s.quorum.ids), len(s.quorum.servers[2].releasing); ids+posts > 0 {
			t.Errorf("%d IDs and %d posts are kept", ids, posts)
		}
	})
}

// A request that hangs holds up neither the release of its ID nor later IDs for long.
func TestRequestThatHangs(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.meets("ballot", delay(10*time.Second))
		s.ask("a", 0, true)
		s.release("a")
		s.ask("b", 0, true)
		s.expect(2*mostBound, "ballot (release refill|refill release)", "b")
		s.release("b")
		s.expect(20*time.Second, "release( release)?", "")
	})
}

// A vote for a ballot that was lost goes back, also if that fails at first.
func TestLostVoteGoesBack(t *testing.T) {
	for round, ends := range []string{"", "release"} { // a waiter has a place to leave
		onStage(t, func(t *testing.T, s *stage) {
			s.take(0, 1)
			s.meets("release", func() error { return refusal("LOADING it loads") })
			s.ask("a", int64(round), false)
			s.expect(time.Second, "ballot( ballot| release){5,30}", "a")
			s.meets("", nil)
			s.expect(time.Second, "release", "")
			s.End("a")
			s.expect(5*time.Second, ends, "")
		})
	}
}

// A concession that has failed is not repeated once the ID holds the lock.
func TestPromiseHoldersGiveNothingBack(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.take(0, 1)
		s.meets("release", func() error { return refusal("LOADING it loads") })
		s.ask("a", 1, false)
		s.expect(time.Second, "ballot( release)+", "a")
		s.servers[0].Del("k")
		s.meets("", nil)
		s.ask("a", 2, true)
		s.expect(5*time.Second, "ballot", "a")
	})
}

// No two ballots of an ID have one token, also while the clock stands still: a concession names
// its grant by the token.
func TestProposalsOfAnIDRise(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.take(0, 1, 2)
		var last int64
		for round := range int64(3) {
			s.ask("a", round+1, false)
			s.quorum.with("a", func(x *ID) {
				if x.ballot.Token <= last {
					t.Errorf("token %d comes after %d", x.ballot.Token, last)
				}
				last = x.ballot.Token
			})
		}
	})
}

// A ballot or refill that was not answered may run after its ID has ended. So the server
// gets another release, when that request can no longer be in flight.
func TestStrayRequestsAreSwept(t *testing.T) {
	for name, c := range map[string]struct {
		taken    []int
		fails    string // the first request of this kind
		requests string
		holder   string
	}{
		"granted ballot": {nil, "ballot", "ballot ballot", "a"},
		"refused ballot": {[]int{0, 1}, "ballot", "ballot ballot release", ""},
		"refill":         {[]int{2}, "refill", "ballot( refill)+", "other"},
	} {
		t.Run(name, func(t *testing.T) {
			onStage(t, func(t *testing.T, s *stage) {
				s.take(c.taken...)
				s.meets(c.fails, func() error { s.meets("", nil); return errBroken })
				s.ask("a", 0, len(c.taken) < 2)
				s.expect(time.Second, c.requests, c.holder)
				s.End("a")
				s.requests(0)
				if err := s.servers[2].Set("k", "a"); err != nil { // the late request
					t.Fatal(err)
				}
				s.expect(cleanup.LateRequestWindow-1, "", "a")
				s.expect(1, "release", "")
				s.expect(time.Minute, "", "")
			})
		})
	}
}

// The same goes for a release during which a hook of the client has panicked.
func TestBrokenReleaseIsSwept(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.meets("release", func() error { panic("of a hook") })
		s.ask("a", 0, true)
		s.release("a")
		s.expect(0, "ballot release", "a")
		s.meets("", nil)
		s.expect(5*time.Second, "release", "")
	})
}

// A release that fails is repeated until the server answers, the lease has ended, or the client
// is closed.
func TestDebtsEnd(t *testing.T) {
	for name, c := range map[string]struct {
		ends   func(s *stage)
		holder string
	}{
		"answered": {func(s *stage) { s.meets("", nil) }, ""},
		"expired":  {func(*stage) { time.Sleep(time.Minute) }, ""},
		"closed":   {func(s *stage) { _ = s.client.Close(); s.meets("", nil) }, "a"},
	} {
		t.Run(name, func(t *testing.T) {
			onStage(t, func(t *testing.T, s *stage) {
				s.meets("release", breaks)
				s.ask("a", 0, true)
				s.release("a")
				s.expect(time.Second, "ballot( release){2,30}", "a")
				c.ends(s)
				s.requests(time.Second)
				s.expect(time.Second, "", c.holder)
			})
		})
	}
}

// While a server is away, little is owed to it, however many locks come and go.
func TestDebtsAreFew(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.quorum.servers[2].health.begin(time.Now())(errBroken) // no time passes: it stays away
		for i := range 20 {
			s.ask(fmt.Sprint(i), 1, true)
			s.release(fmt.Sprint(i))
		}
		synctest.Wait()
		s.expect(time.Minute, "", "")
	})
}

// A server that has forgotten is told of a lease only after it remembers again: else nobody
// would notice that it has forgotten.
func TestRefillNoticesAServerThatForgot(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.take(2)
		s.ask("a", 0, true)
		s.expect(0, "ballot", "other")
		s.servers[2].FlushAll()
		s.expect(time.Second, "refill refill", "a")
		if !s.servers[2].Exists(protocol.EpochKey) {
			t.Error("the server has the lease, and no memory")
		}
	})
}

// Refills never outlast the lease: none is sent after it has expired, and a late
// one expires together with it.
func TestPromiseRefillsEnd(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.take(2)
		s.ask("a", 0, true)
		s.expect(time.Minute, "ballot( refill){13}", "other")
		s.servers[2].Del("k")
		s.expect(time.Hour, "", "")
		s.End("a")
		s.expect(0, "release", "")

		s.take(2)
		s.ask("b", 0, true)
		s.expect(20*time.Second, "ballot( refill){12}", "other")
		s.servers[2].Del("k")
		s.expect(40*time.Second-time.Millisecond, "refill", "b")
		s.expect(2*time.Millisecond, "", "")
	})
}

// One server wants a higher token, and another is frozen. The waiter does not wait for that.
func TestLowTokenBesideAFrozenServer(t *testing.T) {
	onStage(t, func(t *testing.T, s *stage) {
		s.meets("ballot", delay(10*time.Second))
		began := time.Now()
		fence := began.Add(time.Second).UnixMicro()
		if err := s.servers[0].Set("warlock:{k}:fence", fmt.Sprint(fence)); err != nil {
			t.Fatal(err)
		}
		if g := s.ask("a", 1, true); g.Token <= fence || time.Since(began) > 2*splitTimeout {
			t.Errorf("the waiter has token %d after %v", g.Token, time.Since(began))
		}
	})
}
