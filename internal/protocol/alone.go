package protocol

import (
	"context"
	"errors"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
)

// While a cluster moves a slot, it refuses a script of several keys if some are missing: they may
// be at the other node. Of a lock, most are missing, since nobody reads or waits. A move that was
// begun and never ended would cost each lease in the slot. A script of one key reaches the node
// that has the key, or that would have it. So a lease is then renewed key by key.

// The places of keys in Lock.keys, as lock.lua has them.
const (
	lockKey    = 0
	fenceKey   = 1
	readersKey = 4
)

// sharedBy has the value of a lock that is held in a mode beside others.
var sharedBy = map[Mode]string{Read: "warlock:readers", Permit: "warlock:permits"}

// slotMoves reports whether err says that a cluster moves the slot of a script's keys.
func slotMoves(err error) bool {
	_, asked := redis.IsAskError(err)
	return asked || mentions(err, "TRYAGAIN")
}

// renewAlone renews a lease key by key. It does not find out whether others wait.
func (l *Lock) renewAlone(ctx context.Context, r Renewal, copies *send.ReplicaWait) error {
	prolong := func(key int, args ...any) error {
		return yes(l.runKeys(ctx, repeatable, aloneScript, send.Options{ReplicaWait: copies}, l.keys[key:key+1], args))
	}
	ttl := r.TTL.Milliseconds()
	value := r.ID
	if r.Mode != Write {
		if err := prolong(readersKey, ttl, r.ID, modes[Read]); err != nil {
			return err
		}
		value = sharedBy[r.Mode]
	}
	err := prolong(lockKey, ttl, value)
	if errors.Is(err, ErrNotHeld) && r.Mode < Permit && r.Token == 0 {
		r.Mode++ // the caller does not know it
		return l.renewAlone(ctx, r, copies)
	}
	if err == nil {
		err = durable(copies)
	}
	if err == nil {
		_ = prolong(fenceKey, fenceTTL(r.TTL), "") // it outlives the lease by minutes in any case
	}
	return err
}
