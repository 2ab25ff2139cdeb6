package lock

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
)

// This file lets package warlocktest track the timers, requests and waiters of
// the locks that use its servers. It does nothing in other programs.

var (
	instruments  sync.Map    // *instrument, keyed by both address and clock
	instrumented atomic.Bool // AddInstrument was called
)

// A Change returns the options that a new lock uses instead of o. It takes no pointer, which
// would move the options of every lock to the heap.
type Change func(o Options, ttl time.Duration) Options

type instrument struct {
	addr   string
	change Change
}

// AddInstrument registers change for each lock that is created with a client of the server at
// addr, or with clock, which may be nil, until remove is called.
func AddInstrument(addr string, clock *clockwork.FakeClock, change Change) (remove func()) {
	instrumented.Store(true)
	i := &instrument{addr, change}
	instruments.Store(addr, i)
	if clock != nil {
		instruments.Store(clock, i)
	}
	return func() {
		instruments.Delete(addr)
		instruments.Delete(clock)
	}
}

// ApplyInstruments applies the changes that are registered for o.Clock and the servers of clients.
// It must be called before the options are used; later calls do nothing.
func (o *Options) ApplyInstruments(ttl time.Duration, clients ...redis.UniversalClient) {
	if !instrumented.Load() || o.instrumented {
		return
	}
	o.instrumented = true
	var found []*instrument
	find := func(key any) {
		if i, ok := instruments.Load(key); ok {
			found = append(found, i.(*instrument))
		}
	}
	if clock, ok := o.Clock.(*clockwork.FakeClock); ok {
		find(clock)
	}
	for _, client := range clients {
		if c, _ := send.Underlying(client).(*redis.Client); c != nil {
			find(c.Options().Addr)
		}
	}
	// Each change wraps the clock in one with a mutex, so all locks must nest them in one order.
	slices.SortFunc(found, func(a, b *instrument) int { return cmp.Compare(a.addr, b.addr) })
	for _, i := range slices.Compact(found) {
		*o = i.change(*o, ttl)
	}
}

// track marks the start of work that must finish before a fake clock advances.
func (o *Options) track() (done func()) {
	if o.Track == nil {
		return func() {}
	}
	return o.Track()
}

// sender returns the Sender for the requests of client.
func (o *Options) sender(client redis.UniversalClient) send.Sender {
	if o.Track != nil {
		return eager{o.NewSender(client)}
	}
	return o.NewSender(client)
}

// An eager sender does not delay a renewal to fill a batch, because that delay is in real time.
type eager struct{ send.Sender }

func (e eager) SendAsync(
	ctx context.Context, c send.Command, _ time.Duration, done func(send.Result),
) {
	e.Sender.SendAsync(ctx, c, 0, done)
}
