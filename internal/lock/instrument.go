package lock

import (
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
)

// This file lets package warlocktest track the timers, requests and waiters of
// the locks that use its servers. It does nothing in other programs.

// Instrument, if not nil, returns the options that a new lock uses instead of o. It is set
// during initialization. It takes no pointer, which would move all options to the heap.
var Instrument func(o Options, ttl time.Duration, clients []redis.UniversalClient) Options

// ApplyInstruments applies Instrument. It must be called before the options are used;
// later calls do nothing.
func (o *Options) ApplyInstruments(ttl time.Duration, clients ...redis.UniversalClient) {
	if Instrument != nil && !o.instrumented {
		o.instrumented = true
		*o = Instrument(*o, ttl, slices.Clone(clients)) // so that clients does not escape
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
	if o.WrapSender != nil {
		return o.WrapSender(o.NewSender(client))
	}
	return o.NewSender(client)
}
