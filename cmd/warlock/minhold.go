package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/holder"
	"github.com/warlock-go/warlock/internal/lock"
)

// A minimum hold belongs to a job, so it begins only once the run has all its keys. With
// warlock.WithMinHold, each key's would begin at its own acquisition.

// extendRetryDelay is the pause after an extension has failed.
const extendRetryDelay = 100 * time.Millisecond

// beginMinHold makes every key last for the minimum hold, so that this survives a crash.
func (s *lockSet) beginMinHold(ctx context.Context) error {
	errs := s.each(func(key string, l *warlock.Lock) error {
		if time.Until(l.Deadline()) >= s.minHold {
			return nil
		}
		return s.extend(ctx, key, l)
	})
	s.minHoldEnd = time.Now().Add(s.minHold) // after an error, Redis may have extended a key too
	return cmp.Or(errs...)
}

// extend extends key by its ID, because l.Extend would postpone the renewals that notice a loss.
// It retries for as long as the lease lasts: Redis may have run a request that failed, and giving
// up could then leave a hold without a job.
func (s *lockSet) extend(ctx context.Context, key string, l *warlock.Lock) error {
	for {
		err := warlock.Extend(ctx, s.client, key, l.ID(), max(s.minHold, s.ttl))
		if errors.Is(err, warlock.ErrNotHeld) {
			s.setLost(fmt.Errorf("%w: Redis no longer has it (lock %q)", warlock.ErrLeaseLost, key))
		}
		if !errors.Is(err, warlock.ErrUnavailable) {
			return err
		}
		select {
		case <-time.After(extendRetryDelay):
		case <-ctx.Done():
			return err
		}
	}
}

// keepMinHold makes unlock leave the keys locked until the minimum hold ends.
func (s *lockSet) keepMinHold() {
	if s.minHold == 0 {
		return
	}
	for _, l := range s.held {
		lock.SetMinHoldEnd(l.Context(), s.minHoldEnd)
	}
}

// mayBeMinHold reports whether h, which has not unlocked, has more time left than a lease of ttl.
// Redis cannot tell more: only an unlock marks a minimum hold, and a crash prevents that.
func mayBeMinHold(h warlock.Holder, ttl time.Duration) bool {
	return holder.IsOwn(h.ID) && holder.StateOf(h) == holder.Running && h.Remaining > ttl
}

// minHoldHint returns what to add to a message that h keeps a run with that ttl waiting.
func minHoldHint(h warlock.Holder, ttl time.Duration) string {
	if !mayBeMinHold(h, ttl) {
		return ""
	}
	return `; that may be a minimum hold: if the holder has crashed, "warlock break" ends it`
}
