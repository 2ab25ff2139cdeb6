package claim

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
)

const ttl = 9 * time.Second

// A fixture is a Claim that waits in the queue, with fakes all around it.
type fixture struct {
	t     *testing.T
	claim *Claim
	owner fakeOwner
	redis fakeRedis
}

// inBubble runs test with a claim whose first request is in flight.
func inBubble(t *testing.T, test func(t *testing.T, f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, redis: fakeRedis{replies: make(chan result)}}
		group := &Group{
			Subscriber: new(fakeSubscriber), Latency: new(atomic.Int64),
			Track: func() func() { return func() {} },
		}
		cfg := &Config{
			Group: group, Lease: &lease.Config{Clock: lease.RealClock, TTL: ttl}, ReplyTimeout: ttl,
		}
		releaser := cleanup.Releaser{
			Queue: new(cleanup.ReleaseQueue), Backend: &f.redis, TTL: ttl, Listener: &f.owner,
		}
		f.claim = New(cfg, &f.redis, releaser, &f.owner, &f.owner.mu)
		f.send()
		test(t, f)
		f.stop()
	})
}

// do calls a method of the claim, and waits for all that follows from it.
func (f *fixture) do(method func()) {
	f.claim.locked(method)
	synctest.Wait()
}

func (f *fixture) send() { f.do(func() { f.claim.SendLocked(context.Background()) }) }

func (f *fixture) withdraw() { f.do(func() { f.claim.WithdrawLocked(nil) }) }

// signal delivers s for the ID of the first request.
func (f *fixture) signal(s notify.Signal) {
	id := f.requests()[0].ID
	f.do(func() { f.claim.SignalLocked(id, s) })
}

// answer ends the request in flight.
func (f *fixture) answer(r result) {
	f.redis.replies <- r
	synctest.Wait()
}

// stop withdraws the claim if necessary, and lets its cleanup end.
func (f *fixture) stop() {
	f.do(func() {
		if !f.claim.over {
			f.claim.WithdrawLocked(nil)
		}
	})
	close(f.redis.replies)
	time.Sleep(time.Minute)
}

func (f *fixture) requests() []protocol.Request {
	f.redis.mu.Lock()
	defer f.redis.mu.Unlock()
	return f.redis.requests
}

func (f *fixture) released() []string {
	f.redis.mu.Lock()
	defer f.redis.mu.Unlock()
	return f.redis.released
}

func (f *fixture) outcomes() (outcomes []Outcome) {
	f.claim.locked(func() { outcomes = f.owner.outcomes })
	return outcomes
}

// A fakeOwner wants a write lock for as long as it takes, and records its outcomes.
type fakeOwner struct {
	mu       sync.Mutex
	outcomes []Outcome
	outages  []time.Duration
	collects []bool // for the next Demands; then it is false
}

func (o *fakeOwner) DemandLocked() Demand {
	d := Demand{Mode: protocol.Write, Queue: true, Waits: new(Waits)}
	if len(o.collects) > 0 {
		d.Collects, o.collects = o.collects[0], o.collects[1:]
	}
	return d
}

func (o *fakeOwner) OnOutcomeLocked(outcome Outcome) {
	o.outcomes = append(o.outcomes, outcome)
}

func (o *fakeOwner) OnOutage(d time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.outages = append(o.outages, d)
}

func (*fakeOwner) EndLocked() time.Time           { return time.Time{} }
func (*fakeOwner) BeforeRequestLocked(int)        {}
func (*fakeOwner) AfterRequest(error)             {}
func (*fakeOwner) OnSignal(string, notify.Signal) {}
func (*fakeOwner) OnCleanupFailed(error)          {}
func (*fakeOwner) OnCleanedUp()                   {}

// A fakeRedis records requests and releases. Like the real backend, it waits for the reply to a
// request even after its context has ended.
type fakeRedis struct {
	Backend // the tests need no other method
	replies chan result

	mu       sync.Mutex
	requests []protocol.Request
	released []string
}

func (r *fakeRedis) Acquire(_ context.Context, q protocol.Request) (protocol.AcquireReply, error) {
	r.mu.Lock()
	r.requests = append(r.requests, q)
	r.mu.Unlock()
	answer := <-r.replies
	return answer.reply, answer.err
}

func (r *fakeRedis) NewRelease(id string) *protocol.Release {
	return protocol.NewReleaseFunc(func(context.Context) error {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.released = append(r.released, id)
		return nil
	})
}

func (*fakeRedis) NewMinHoldRelease(string, func() time.Duration) *protocol.Release { return nil }

func (*fakeRedis) Key() string                   { return "invoice:42" }
func (*fakeRedis) AfterAbandoned(string, func()) {}
func (*fakeRedis) End(string)                    {}
func (*fakeRedis) Disown(string)                 {}

// A fakeSubscriber is always active, and promises a notification for each grant.
type fakeSubscriber struct {
	notify.Source // the tests need no other method
	ids           int
}

func (s *fakeSubscriber) NewID(string) (id, channel string) {
	s.ids++
	return fmt.Sprint("id", s.ids), ""
}

func (*fakeSubscriber) Active() bool                { return true }
func (*fakeSubscriber) Subscription() (int64, bool) { return 1, false }

func (*fakeSubscriber) Register(string, notify.Listener) notify.Registration {
	return fakeRegistration{}
}

type fakeRegistration struct{ notify.Registration }

func (fakeRegistration) OnRefusal(protocol.AcquireReply, int64) bool { return true }
func (fakeRegistration) Resume(notify.Prober)                        {}
func (fakeRegistration) Unregister()                                 {}
