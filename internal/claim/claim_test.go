package claim

import (
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
)

var (
	granted   = result{reply: protocol.AcquireReply{Granted: true, Token: 72}}
	refused   = result{reply: protocol.AcquireReply{Position: 5, Remaining: -1, HandsOff: true}}
	lostReply = result{err: io.EOF}
)

const (
	refreshInterval = ttl / refreshDivisor
	leaseTime       = ttl - ttl/100 - 2*time.Millisecond // see lease.Margin
)

// grantOf returns the notification of a grant to the request with that round.
func grantOf(round int64) notify.Signal { return notify.Signal{Round: round, Token: 73} }

func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// want checks how many requests have been sent, and which outcomes the owner has got.
func (f *fixture) want(when string, requests int, kinds ...Kind) {
	f.t.Helper()
	var got []Kind
	for _, o := range f.outcomes() {
		got = append(got, o.Kind)
	}
	if n := len(f.requests()); n != requests || !slices.Equal(got, kinds) {
		f.t.Errorf("%s: %d requests and the outcomes %v, want %d and %v", when, n, got, requests, kinds)
	}
}

func (f *fixture) lastOutcome() Outcome {
	f.t.Helper()
	all := f.outcomes()
	if len(all) == 0 {
		f.t.Fatal("there is no outcome")
	}
	return all[len(all)-1]
}

// Invariant 1.
func TestOneRequestAtATime(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.answer(refused)
		f.send()
		f.want("after a retry", 2, Refused)
		f.send()
		f.signal(notify.Signal{})
		sleep(2 * refreshInterval)
		f.want("after another retry, a signal and the timer", 2, Refused)
		f.answer(refused)
		f.want("the signal is acted on after the reply", 3, Refused, Refused)
	})
}

// Invariant 1.
func TestRetriesKeepTheirID(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.answer(refused)
		sleep(refreshInterval)
		f.answer(lostReply)
		sleep(refreshInterval)
		f.answer(granted)
		f.want("at the end", 3, Refused, Failed, Granted)
		id := f.lastOutcome().Grant.Remote.ID
		for i, r := range f.requests() {
			if r.ID != id || r.Round != int64(i+1) {
				t.Errorf("request %d has the ID %q and round %d; the grant has %q", i+1, r.ID, r.Round, id)
			}
		}
		if position := f.requests()[2].Position; position != refused.reply.Position {
			t.Errorf("the retry asks for position %d, want %d", position, refused.reply.Position)
		}
	})
}

// Invariant 2.
func TestLeaseCountsFromTheRequest(t *testing.T) {
	for name, test := range map[string]func(f *fixture){
		"a reply": func(f *fixture) {
			sleep(leaseTime - 1)
			f.answer(granted)
		},
		"a notification": func(f *fixture) {
			sleep(time.Second)
			f.answer(refused)
			sleep(time.Second)
			f.signal(grantOf(1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, f *fixture) {
				sent := time.Now()
				test(f)
				if o := f.lastOutcome(); o.Kind != Granted || !o.Grant.Sent.Equal(sent) {
					t.Errorf("got %+v, want a grant that counts from %v", o, sent)
				}
			})
		})
	}
}

// Invariant 2.
func TestLateReplyGrantsNothing(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		sleep(leaseTime)
		f.answer(granted)
		if err := f.lastOutcome().Err; !errors.Is(err, lease.ErrLost) {
			t.Errorf("the late reply has the error %v, want ErrLost", err)
		}
		sleep(time.Nanosecond)
		f.answer(granted)
		f.want("after the next request", 2, Failed, Granted)
	})
}

// Invariant 2.
func TestLateNotificationGrantsNothing(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.signal(grantOf(1))
		sleep(leaseTime)
		f.answer(refused)
		f.want("after the late reply", 2, Refused)
	})
}

// Invariant 3.
func TestNotificationWaitsForTheReply(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.signal(grantOf(1))
		f.want("before the reply", 1)
		f.answer(refused)
		f.want("after it", 1, Refused, Granted)
		if token := f.lastOutcome().Grant.First; token != grantOf(1).Token {
			t.Errorf("the grant has the token %d, want that of the notification", token)
		}
		sleep(ttl)
		f.want("later", 1, Refused, Granted)
	})
}

// Invariant 3.
func TestNotificationMustNameTheLastRequest(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.answer(refused)
		sleep(refreshInterval)
		f.answer(refused)
		f.signal(grantOf(1))
		f.want("an older round only causes a request", 3, Refused, Refused)
		f.answer(refused)
		f.do(func() { f.claim.SignalLocked("another ID", grantOf(3)) })
		f.want("another ID causes nothing", 3, Refused, Refused, Refused)
		f.signal(grantOf(3))
		f.want("the last round counts", 3, Refused, Refused, Refused, Granted)
	})
}

func TestLostNotificationCostsOneRefresh(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.answer(refused)
		sleep(refreshInterval - 1)
		f.want("while it expects a notification", 1, Refused)
		sleep(1)
		f.answer(granted)
		f.want("after the refresh", 2, Refused, Granted)
	})
}

func TestGrantAfterAWithdrawalIsReleased(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.withdraw()
		if ids := f.released(); len(ids) > 0 {
			t.Errorf("%q is released while its request is in flight", ids)
		}
		f.answer(granted)
		sleep(ttl)
		f.want("the owner hears no more", 1)
		if got, want := f.released(), []string{f.requests()[0].ID}; !slices.Equal(got, want) {
			t.Errorf("released %q, want %q", got, want)
		}
	})
}

// A grant is not extended for a call that collects. Nor may it then go to one that takes its place.
func TestUnextendedGrant(t *testing.T) {
	for want, collects := range map[Kind][]bool{Granted: {true, true}, Failed: {true, false}} {
		inBubble(t, func(t *testing.T, f *fixture) {
			f.do(func() { f.claim.cfg.MinHold, f.owner.collects = 2*ttl, collects })
			f.answer(granted)
			f.want("after the grant", 1, want)
		})
	}
}
