package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// outerIDs are the lease IDs of all enclosing "warlock run" processes. Waiting for one of
// their locks deadlocks unless this process is a daemon, or about to become one. There is no
// way to know that here, so warlock warns and keeps waiting.
type outerIDs []string

// outerVariable passes outerIDs to nested runs, since each run overwrites WARLOCK_ID.
const outerVariable = "WARLOCK_OUTER_ID"

var errNested = errors.New("this command was started by the warlock run that holds it, " +
	"and locks are not reentrant")

func (s *settings) outerIDs() outerIDs {
	all := s.source.Env(outerVariable) + "\n" + s.source.Env("WARLOCK_ID")
	return strings.FieldsFunc(all, func(r rune) bool { return r == '\n' })
}

// holds reports whether one of ids is a holder in status.
func (ids outerIDs) holds(status warlock.Status) bool {
	return slices.ContainsFunc(status.Holders, func(h warlock.Holder) bool {
		return slices.Contains(ids, h.ID)
	})
}

// holdsKey reports whether one of ids holds key in Redis. The result only
// improves a message, so it is false if Redis fails or is slow.
func (ids outerIDs) holdsKey(ctx context.Context, client redis.UniversalClient, key string) bool {
	if len(ids) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	status, err := warlock.Inspect(ctx, client, key)
	return err == nil && ids.holds(status)
}

// warnNested warns about waiting for a key that an enclosing run holds.
func warnNested(out io.Writer, key string) {
	fmt.Fprintf(out, "warlock: the wait for %q may never end: %v\n", key, errNested)
}

// warnOnce calls warnNested if one of ids is a holder in status, and then forgets them.
func (ids *outerIDs) warnOnce(out io.Writer, status warlock.Status) {
	if ids.holds(status) {
		warnNested(out, status.Key)
		*ids = nil
	}
}

// A nestingObserver warns when an acquisition begins to wait for an outer run.
type nestingObserver struct {
	outer  outerIDs
	client redis.UniversalClient
	out    io.Writer
}

// Observe implements warlock.Observer.
func (o nestingObserver) Observe(ctx context.Context, e warlock.Event) {
	if e.Kind != warlock.EventWaiting {
		return
	}
	go func() { // Observe must not block
		if o.outer.holdsKey(ctx, o.client, e.Key) {
			warnNested(o.out, e.Key)
		}
	}()
}
