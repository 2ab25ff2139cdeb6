package quorum

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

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
				s.expect(time.Minute, "(release ?){0,5}", "")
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
		s.expect(time.Minute, "ballot( repair)+", "other")
		s.servers[2].Del("k")
		s.expect(time.Hour, "", "")
		s.End("a")
		s.expect(0, "release", "")

		s.occupy(2)
		s.acquire("b", 0, true)
		s.expect(20*time.Second, "ballot( repair)+", "other")
		s.servers[2].Del("k")
		s.expect(40*time.Second-time.Millisecond, "repair", "b")
		s.expect(2*time.Millisecond, "", "")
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

// An attempt after an unlock finds the lock free, although one server is slow to release it and
// the attempt needs that server.
func TestAttemptWaitsForThePreviousRelease(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.acquire("a", 0, true)
		s.inject("release", delay(50*time.Millisecond))
		s.release("a")
		s.occupy(0)
		l, err := s.quorum.Lock(s.quorum.Senders(direct), "k", 0) // a new one, as in a Keyed
		if err != nil {
			t.Fatal(err)
		}
		s.Lock = l
		s.acquire("b", 0, true)
	})
}

// A permanent error leaves no ID in the process and no queue position on a server.
func TestPermanentErrorsLeaveNothing(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		for _, server := range s.servers[:2] {
			if _, err := server.Lpush("k", "x"); err != nil {
				t.Fatal(err)
			}
		}
		s.occupy(2)
		_, err := s.Acquire(t.Context(), protocol.Request{ID: "a:1", TTL: time.Minute, Round: 1})
		if err == nil || !protocol.IsPermanent(err) {
			t.Fatalf("the error is %v", err)
		}
		s.End("a:1")
		synctest.Wait()
		if len(s.quorum.ids) > 0 || s.servers[2].Exists("warlock:{k}:queue") {
			t.Errorf("%d IDs are left, and the keys %q", len(s.quorum.ids), s.servers[2].Keys())
		}
	})
}

// A try sends a server at most 6 ballots, even if each one's token is too low.
func TestBallotsPerRequestAreBounded(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.occupy(0)
		fence := time.Now().UnixMicro()
		s.inject("ballot", func() error {
			fence += 1_000_000
			return s.servers[2].Set("warlock:{k}:fence", fmt.Sprint(fence))
		})
		s.acquire("a", 0, false)
		s.expect(0, "ballot( ballot){1,5}", "")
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
	})
}

// A ballot hangs, and takes the lock after its ID's last scheduled release.
func TestBallotThatHangsIsReleased(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.inject("ballot", func() error {
			time.Sleep(20 * time.Second)
			return s.servers[2].Set("k", "a")
		})
		s.acquire("a", 0, true)
		s.inject("", nil)
		time.Sleep(2 * time.Second) // a copy of the ballot is answered
		s.release("a")
		s.expect(20*time.Second, "ballot.*", "")
	})
}

// A call that gives up must not report a refusal that Acquire has already returned, or that an
// earlier request has left.
func TestAcquireClearsItsRefusal(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		var status protocol.RequestStatus
		status.Refusal.Store(&protocol.AcquireReply{Holder: "earlier"})
		for _, id := range []string{"holder", "rival"} {
			r := protocol.Request{ID: id, TTL: time.Minute, Status: &status}
			reply, err := s.Acquire(t.Context(), r)
			if err != nil || reply.Granted != (id == "holder") {
				t.Fatalf("%s: Acquire returned %+v, %v", id, reply, err)
			}
			if left := status.Refusal.Load(); left != nil {
				t.Errorf("%s: the refusal by %q is left", id, left.Holder)
			}
			time.Sleep(time.Second)
		}
		s.End("rival")
		s.release("holder")
	})
}
