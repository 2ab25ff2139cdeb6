package lock

import (
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/send"
)

// This file lets package warlocktest track the timers, requests and waiters of
// the locks that use its servers. It does nothing in other programs.

// Hooks are how package warlocktest takes part in the work of a group of locks.
type Hooks struct {
	Track          func() (done func())          // if not nil, called when work starts
	WrapSender     func(send.Sender) send.Sender // if not nil, applied to the group's Senders
	ReleaseTimeout time.Duration                 // if not 0, how long UnlockContext waits
}

// Instrument, if not nil, is called for each constructor and each call of Acquire. It may modify
// o. Calls of Acquire with the same client that end up with the same Clock must get the same
// Hooks, because they share a group. Instrument is set during initialization.
var Instrument func(o *Options, ttl time.Duration, clients []driver.Redis) Hooks

// instrument calls Instrument, if it is set.
func instrument(o *Options, ttl time.Duration, clients ...driver.Redis) Hooks {
	if Instrument == nil {
		return Hooks{}
	}
	return Instrument(o, ttl, slices.Clone(clients)) // so that clients does not escape
}
