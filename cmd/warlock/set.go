package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/spf13/cobra"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/job"
)

// A set is the locks that one command holds.
type set struct {
	client redis.UniversalClient
	keys   []string // as the user has named them
	max    limit    // permits of each; 0: they are locks
	ttl    time.Duration
	opts   []warlock.Option
	held   map[string]*warlock.Lock
	lost   chan struct{} // closed when a lease of those is lost
	once   sync.Once     // closes lost
}

// locks returns the locks of keys. The library's words about a bad argument become an
// error.
func (r *runner) locks(
	cmd *cobra.Command, client redis.UniversalClient, keys []string,
) (s *set, err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case error:
			err = p
		case string:
			err = errors.New(p)
		default:
			panic(p)
		}
	}()
	for _, key := range keys {
		// Reject a bad key or ttl as a usage error, before any lock is taken.
		warlock.NewMutex(client, key, r.ttl)
	}
	return &set{
		client: client, keys: unique(keys), max: r.max, ttl: r.ttl, opts: r.options(cmd),
		held: make(map[string]*warlock.Lock), lost: make(chan struct{}),
	}, nil
}

// lock locks all of s, or none. It waits for that long at most; 0: as long as it takes.
// All programs lock in the order of the keys' bytes, so none waits for another in a
// circle.
func (s *set) lock(ctx context.Context, wait time.Duration, try bool) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // no other lock helps when one is lost
		select {
		case <-s.lost:
			cancel()
		case <-ctx.Done():
		}
	}()
	defer func() {
		if err == nil {
			return
		}
		if lost, _ := s.unlock(); lost != nil {
			err = lost
		}
	}()
	began, left := time.Now(), wait
	for _, key := range slices.Sorted(slices.Values(s.keys)) {
		var l *warlock.Lock
		if try {
			l, err = s.tryOne(ctx, key)
		} else {
			l, err = s.awaitOne(ctx, key, left)
		}
		if err != nil {
			return err
		}
		s.hold(key, l)
		if wait > 0 { // all keys share it
			left = max(wait-time.Since(began), time.Millisecond).Round(time.Millisecond)
		}
	}
	return nil
}

// awaitOne waits for the lock of key, for that long at most; 0: as long as it takes.
func (s *set) awaitOne(ctx context.Context, key string, wait time.Duration) (*warlock.Lock, error) {
	opts := slices.Clone(s.opts)
	if wait > 0 {
		opts = append(opts, warlock.WithMaxWait(wait))
	}
	return warlock.Acquire(ctx, s.client, key, s.ttl, opts...)
}

// tryOne makes one attempt. It describes the holder of a lock as the other commands do.
func (s *set) tryOne(ctx context.Context, key string) (*warlock.Lock, error) {
	l, err := warlock.TryAcquire(ctx, s.client, key, s.ttl, s.opts...)
	var busy warlock.BusyError
	if s.max == 0 && errors.As(err, &busy) && errors.Is(err, warlock.ErrNotAcquired) {
		h := warlock.Holder{ID: busy.Holder, Owner: busy.Owner, Remaining: busy.Remaining}
		err = fmt.Errorf("%w (lock %q): held by %s", warlock.ErrNotAcquired, key, holderText(h))
	}
	return l, err
}

// hold notes that the lock of key is held.
func (s *set) hold(key string, l *warlock.Lock) {
	s.held[key] = l
	context.AfterFunc(l.Context(), func() {
		if errors.Is(context.Cause(l.Context()), warlock.ErrLeaseLost) {
			s.once.Do(func() { close(s.lost) })
		}
	})
}

// lease returns what the leases of s allow together.
func (s *set) lease() job.Lease {
	return job.Lease{
		TTL:  s.ttl,
		Lost: s.lost,
		Deadline: func() (first time.Time) {
			for _, l := range s.held {
				if d := l.Deadline(); first.IsZero() || d.Before(first) {
					first = d
				}
			}
			return first
		},
	}
}

// unlock unlocks what is held. lost says that a lease was lost before, and err that
// Redis did not confirm a release.
func (s *set) unlock() (lost, err error) {
	for key, l := range s.held {
		e := l.Release(context.Background())
		if errors.Is(e, warlock.ErrLeaseLost) {
			lost = e
		} else if e != nil {
			err = e
		}
		delete(s.held, key)
	}
	return lost, err
}
