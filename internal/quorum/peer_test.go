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

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A fixture is a lock on 3 servers. Tests observe the last one.
type fixture struct {
	*Lock
	t       *testing.T
	servers []*miniredis.Miniredis
	client  redis.UniversalClient // of the last server

	mu    sync.Mutex // guards the following
	sent  []string   // the kinds of the requests to the last server
	fault func(kind string) error
}

func withFixture(t *testing.T, test func(t *testing.T, s *fixture)) {
	t.Helper()
	inBubble(t, func(t *testing.T, servers []*miniredis.Miniredis, clients []redis.UniversalClient) {
		q := newQuorum(clients, false)
		l, err := q.Lock(q.Senders(direct), "k", 0)
		if err != nil {
			t.Fatal(err)
		}
		s := &fixture{Lock: l, t: t, servers: servers, client: clients[2]}
		s.acquire("first", 0, true) // loads the scripts
		s.release("first")
		time.Sleep(time.Second)
		s.client.AddHook(redistest.Hook{Process: s.process})
		test(t, s)
	})
}

func (s *fixture) process(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
	var kind string
	switch {
	case redistest.IsRepair(cmd):
		kind = "repair"
	case redistest.IsBallot(cmd):
		kind = "ballot"
	case redistest.IsVoteReturn(cmd):
		kind = "release"
	default:
		return next(ctx, cmd)
	}
	s.mu.Lock()
	s.sent = append(s.sent, kind)
	fault := s.fault
	s.mu.Unlock()
	if fault != nil {
		if err := fault(kind); err != nil {
			return err
		}
	}
	return next(ctx, cmd)
}

// inject calls f before each such request to the last server. An error becomes
// the reply.
func (s *fixture) inject(kind string, f func() error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fault = func(got string) error {
		if got != kind {
			return nil
		}
		return f()
	}
}

func delay(d time.Duration) func() error { return func() error { <-time.After(d); return nil } }

func disconnect() error { return errBroken }

// requests waits for d, and returns the last server's requests since the previous call.
func (s *fixture) requests(d time.Duration) string {
	time.Sleep(d)
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() { s.sent = nil }()
	return strings.Join(s.sent, " ")
}

// expect waits for d, then checks the last server's requests (a regexp) and its holder.
func (s *fixture) expect(d time.Duration, requests, holder string) {
	s.t.Helper()
	sent := s.requests(d)
	has, _ := s.servers[2].Get("k")
	if !regexp.MustCompile("^"+requests+"$").MatchString(sent) || has != holder {
		s.t.Errorf("the server got %q and has %q, want %q and %q", sent, has, requests, holder)
	}
}

func (s *fixture) acquire(id string, round int64, granted bool) protocol.AcquireReply {
	s.t.Helper()
	g, err := s.Acquire(s.t.Context(), protocol.Request{ID: id, TTL: time.Minute, Round: round})
	if err != nil || g.Granted != granted {
		s.t.Fatalf("Acquire(%s) returned %+v, %v", id, g, err)
	}
	synctest.Wait() // a release would otherwise drop a ballot that is just being sent
	return g
}

func (s *fixture) release(id string) {
	s.t.Helper()
	if err := s.NewRelease(id).Try(s.t.Context()); err != nil {
		s.t.Fatal(err)
	}
	s.End(id)
}

// occupy gives the lock to another ID on some servers.
func (s *fixture) occupy(servers ...int) {
	for _, i := range servers {
		if err := s.servers[i].Set("k", "other"); err != nil {
			s.t.Fatal(err)
		}
	}
}

// A release waits for its ID's ballot. IDs that start and end meanwhile send nothing.
func TestSlowServerSkipsEndedIDs(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.inject("ballot", delay(100*time.Millisecond))
		for i := range 20 {
			s.acquire(fmt.Sprint(i), 0, true)
			s.release(fmt.Sprint(i))
		}
		s.acquire("last", 0, true)
		s.expect(0, "ballot", "")
		s.expect(5*time.Second, "release repair", "last")
		s.release("last")
		s.expect(0, "release", "")
		if ids, peers := len(s.quorum.ids), len(s.quorum.servers[2].releasing); ids+peers > 0 {
			t.Errorf("%d IDs and %d peers are kept", ids, peers)
		}
	})
}

// A ballot may have to wait for the server's epoch, and for the client's prefix. If its ID has left
// by then, it would only make the lock look busy. That is not the server's failure.
func TestBallotIsNotSentAfterItsIDHasLeft(t *testing.T) {
	inBubble(t, func(t *testing.T, servers []*miniredis.Miniredis, clients []redis.UniversalClient) {
		s := &fixture{t: t, servers: servers}
		clients[2].AddHook(redistest.Hook{Process: s.process})
		clients[2].AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				time.Sleep(20 * time.Millisecond)
				return next(ctx, cmd)
			},
		})
		q := newQuorum(clients, false)
		var err error
		if s.Lock, err = q.Lock(q.Senders(direct), "k", 0); err != nil {
			t.Fatal(err)
		}
		s.acquire("before the prefix", 0, true)
		s.release("before the prefix")
		s.expect(time.Second, "", "")

		q.servers[2].invalidateEpoch()
		s.acquire("before the epoch", 0, true)
		s.release("before the epoch")
		s.expect(time.Second, "", "")
		if h := &q.servers[2].health; h.lastErr != nil || !h.failingSince.IsZero() {
			t.Errorf("the server has been failing since %v with %v", h.failingSince, h.lastErr)
		}

		// A ballot that has been sent goes on, and so loads the script for later ones.
		s.acquire("sent", 0, true)
		s.release("sent")
		s.expect(time.Second, "ballot ballot( release)+", "")
	})
}

// failWithPending makes the last server one that has failed, and has n requests in flight that end
// only when reply is called.
func (s *fixture) failWithPending(n int) (reply func()) {
	h := &s.quorum.servers[2].health
	h.begin(time.Now())(errBroken)
	time.Sleep(backoff.Min)
	var ends []func(error)
	for range n {
		ends = append(ends, h.begin(time.Now().Add(time.Hour)))
	}
	return func() {
		for _, end := range ends {
			end(nil)
		}
	}
}

// A server on probation is sent nothing for locks that the others grant, until it is back.
func TestServerOnProbationIsLeftOut(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		reply := s.failWithPending(probationRequests)
		s.acquire("ended", 0, true)
		s.release("ended")
		s.acquire("held", 0, true)
		s.expect(time.Second, "", "")
		reply()
		s.expect(time.Second, "repair", "held")
	})
}

// A server that is back can replace one that has failed, before its probation has ended.
func TestServerOnProbationCompletesAMajority(t *testing.T) {
	for _, c := range []struct {
		pending   int
		round     int64
		ttl, want time.Duration
	}{
		{probationRequests - 1, 0, time.Minute, 0},
		{probationRequests, 0, time.Minute, splitTimeout},
		{probationRequests, 1, time.Minute, splitTimeout},
		{probationRequests, 0, 48 * time.Millisecond, 4 * time.Millisecond},
	} {
		withFixture(t, func(t *testing.T, s *fixture) {
			defer s.failWithPending(c.pending)()
			s.quorum.servers[0].health.begin(time.Now())(errBroken)
			began := time.Now()
			g, err := s.Acquire(t.Context(), protocol.Request{ID: "a", TTL: c.ttl, Round: c.round})
			if took := time.Since(began); !g.Granted || took != c.want {
				t.Errorf("%+v: Acquire returned %+v, %v after %v", c, g, err, took)
			}
		})
	}
}

// If the others disagree, their head start ends at once.
func TestServerOnProbationDecidesASplitVote(t *testing.T) {
	for round := range int64(2) {
		withFixture(t, func(t *testing.T, s *fixture) {
			defer s.failWithPending(probationRequests)()
			s.occupy(0)
			s.inject("ballot", delay(time.Millisecond))
			began := time.Now()
			g, err := s.Acquire(t.Context(), protocol.Request{ID: "a", TTL: time.Minute, Round: round})
			if took := time.Since(began); !g.Granted || took != time.Millisecond {
				t.Errorf("round %d: Acquire returned %+v, %v after %v", round, g, err, took)
			}
		})
	}
}

// A waiter that the others refuse also joins the queue of a server on probation.
func TestServerOnProbationQueuesARefusedWaiter(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		defer s.failWithPending(probationRequests)()
		s.occupy(0, 1, 2)
		s.acquire("a", 1, false)
		s.expect(0, "ballot", "other")
	})
}

// A request that hangs delays neither the release of its ID nor later IDs for long.
func TestRequestThatHangs(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.inject("ballot", delay(10*time.Second))
		s.acquire("a", 0, true)
		s.expect(0, "ballot", "")
		s.inject("", nil)
		s.release("a")
		s.acquire("b", 0, true)
		s.expect(maxReplyTimeout, "ballot release repair", "b")
		s.release("b")
		s.expect(20*time.Second, "release( release){5}", "") // four repeats, and one after the ballot
	})
}

// A vote for a lost ballot is returned, even if that fails at first.
func TestVoteOfALostBallotIsReturned(t *testing.T) {
	for round, ends := range []string{"", "release"} { // a waiter must also leave the queue
		withFixture(t, func(t *testing.T, s *fixture) {
			s.occupy(0, 1)
			s.inject("release", func() error { return serverError("LOADING data") })
			s.acquire("a", int64(round), false)
			s.expect(time.Second, "ballot( ballot| release){5,30}", "a")
			s.inject("", nil)
			s.expect(time.Second, "release", "")
			s.End("a")
			s.expect(5*time.Second, ends, "")
		})
	}
}

// A failed vote return is not retried once the ID holds the lock.
func TestPromiseHoldersGiveNothingBack(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.occupy(0, 1)
		s.inject("release", func() error { return serverError("LOADING data") })
		s.acquire("a", 1, false)
		s.expect(time.Second, "ballot( release)+", "a")
		s.servers[0].Del("k")
		s.inject("", nil)
		s.acquire("a", 2, true)
		s.expect(5*time.Second, "ballot", "a")
	})
}

// The ballots of an ID have distinct tokens even if no time passes, because a
// vote return identifies its grant by the token.
func TestBallotTokensIncrease(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.occupy(0, 1, 2)
		var last int64
		for round := range int64(3) {
			s.acquire("a", round+1, false)
			s.quorum.withID("a", func(x *ID) {
				if x.ballot.Token <= last {
					t.Errorf("token %d comes after %d", x.ballot.Token, last)
				}
				last = x.ballot.Token
			})
		}
	})
}

// An unanswered ballot or repair may run after its ID has ended, so the server
// is sent further releases.
func TestUnansweredRequestGetsASecondRelease(t *testing.T) {
	for name, c := range map[string]struct {
		taken    []int
		fails    string // the first request of this kind
		requests string
		holder   string
	}{
		"granted ballot": {nil, "ballot", "ballot ballot", "a"},
		"refused ballot": {[]int{0, 1}, "ballot", "ballot ballot release", ""},
		"repair":         {[]int{2}, "repair", "ballot( repair)+", "other"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, s *fixture) {
				s.occupy(c.taken...)
				s.inject(c.fails, func() error { s.inject("", nil); return errBroken })
				s.acquire("a", 0, len(c.taken) < 2)
				s.expect(time.Second, c.requests, c.holder)
				s.End("a")
				s.requests(0)
				if err := s.servers[2].Set("k", "a"); err != nil { // the late request
					t.Fatal(err)
				}
				s.expect(cleanup.LateRequestWindow-1, "", "a")
				s.expect(1, "release", "")
				s.expect(time.Minute, "release release release", "")
			})
		})
	}
}

// A release is also repeated if a client hook panicked during it.
func TestReleaseIsRepeatedAfterAHookPanic(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.inject("release", func() error { panic("hook panic") })
		s.acquire("a", 0, true)
		s.release("a")
		s.expect(0, "ballot release", "a")
		s.inject("", nil)
		s.expect(cleanup.LateRequestWindow, "release", "")
		time.Sleep(time.Minute)
	})
}

// A failed release is retried until it is answered, the lease expires or the
// client closes.
func TestReleaseRetriesEnd(t *testing.T) {
	for name, c := range map[string]struct {
		ends   func(s *fixture)
		holder string
	}{
		"answered": {func(s *fixture) { s.inject("", nil) }, ""},
		"expired":  {func(*fixture) { time.Sleep(time.Minute) }, ""},
		"closed":   {func(s *fixture) { _ = s.client.Close(); s.inject("", nil) }, "a"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, s *fixture) {
				s.inject("release", disconnect)
				s.acquire("a", 0, true)
				s.release("a")
				s.expect(time.Second, "ballot( release){2,30}", "a")
				c.ends(s)
				s.requests(time.Second)
				s.expect(time.Second, "", c.holder)
			})
		})
	}
}

// No releases pile up for an unreachable server, however many locks are used.
func TestNoReleasesForASkippedServer(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.quorum.servers[2].health.begin(time.Now())(errBroken) // no time passes, so it stays skipped
		for i := range 20 {
			s.acquire(fmt.Sprint(i), 1, true)
			s.release(fmt.Sprint(i))
		}
		synctest.Wait()
		s.expect(time.Minute, "", "")
	})
}

// A server that lost data gets a new epoch before it is repaired, or the loss
// would go unnoticed.
func TestRepairDetectsDataLoss(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.occupy(2)
		s.acquire("a", 0, true)
		s.expect(0, "ballot", "other")
		s.servers[2].FlushAll()
		s.expect(time.Second, "repair repair", "a")
		if !s.servers[2].Exists(protocol.EpochKey) {
			t.Error("the server has the lease but no epoch")
		}
	})
}

// Repairs never outlast the lease: none is sent after it has expired, and a
// late one expires together with it.
func TestPromiseRepairsEnd(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.occupy(2)
		s.acquire("a", 0, true)
		s.expect(time.Minute, "ballot( repair){13}", "other")
		s.servers[2].Del("k")
		s.expect(time.Hour, "", "")
		s.End("a")
		s.expect(0, "release", "")

		s.occupy(2)
		s.acquire("b", 0, true)
		s.expect(20*time.Second, "ballot( repair){12}", "other")
		s.servers[2].Del("k")
		s.expect(40*time.Second-time.Millisecond, "repair", "b")
		s.expect(2*time.Millisecond, "", "")
	})
}

// One server needs a higher token and another is frozen. The waiter does not
// wait for it.
func TestLowTokenWithAFrozenServer(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.inject("ballot", delay(10*time.Second))
		began := time.Now()
		fence := began.Add(time.Second).UnixMicro()
		if err := s.servers[0].Set("warlock:{k}:fence", fmt.Sprint(fence)); err != nil {
			t.Fatal(err)
		}
		if g := s.acquire("a", 1, true); g.Token <= fence || time.Since(began) > 2*splitTimeout {
			t.Errorf("the waiter has token %d after %v", g.Token, time.Since(began))
		}
	})
}

// Another reader has raised the fence since a reader's vote, so the server keeps that vote.
// The reader returns it again with a higher token, after the split timeout.
func TestReaderReturnsItsVoteBehindAnotherReader(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.occupy(0, 1)
		var once sync.Once
		s.inject("release", func() (err error) {
			once.Do(func() { _, err = s.servers[2].Incr("warlock:{k}:fence", 5) })
			return err
		})
		r := protocol.Request{ID: "a", Mode: protocol.Read, TTL: time.Minute, Round: 1}
		if g, err := s.Acquire(t.Context(), r); g.Granted || err != nil {
			t.Fatalf("Acquire returned %+v, %v", g, err)
		}
		defer s.End("a")
		s.expect(splitTimeout-1, "ballot release", "warlock:readers")
		s.expect(1, "release", "")
	})
}
