package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/spf13/cobra"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/job"
)

// A locker is a lock in the way in which a command holds it.
type locker interface {
	LockContext(ctx context.Context) error
	TryLockContext(ctx context.Context) (bool, error)
	UnlockContext(ctx context.Context) error
	Lease() *warlock.Lease
}

// A reader holds a lock beside other readers.
type reader struct{ *warlock.RWMutex }

func (r reader) LockContext(ctx context.Context) error            { return r.RLockContext(ctx) }
func (r reader) TryLockContext(ctx context.Context) (bool, error) { return r.TryRLockContext(ctx) }
func (r reader) UnlockContext(ctx context.Context) error          { return r.RUnlockContext(ctx) }
func (r reader) Lease() *warlock.Lease                            { return r.RLease() }

// A set is the locks that one command holds.
type set struct {
	client redis.UniversalClient
	keys   []string // as the user has named them
	max    limit    // permits of each; 0: they are locks
	locks  map[string]locker
	leases map[string]*warlock.Lease // of the locks that are held
	lost   chan struct{}             // closed when a lease of those is lost
	once   sync.Once                 // closes lost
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
	s = &set{
		client: client, keys: unique(keys), max: r.max, locks: make(map[string]locker),
		leases: make(map[string]*warlock.Lease), lost: make(chan struct{}),
	}
	opts := r.options(cmd)
	for _, key := range s.keys {
		s.locks[key] = r.locker(client, key, opts)
	}
	return s, nil
}

// locker returns the lock of key, or a permit of its semaphore.
func (r *runner) locker(client redis.UniversalClient, key string, opts []warlock.Option) locker {
	if r.max > 0 {
		p := new(permit)
		opts = append(slices.Clone(opts), warlock.WithObserver(p))
		p.semaphore = warlock.NewSemaphore(client, key, int(r.max), r.ttl, opts...)
		return p
	}
	lock := warlock.NewRWMutex(client, key, r.ttl, opts...)
	if r.shared {
		return reader{lock}
	}
	return lock
}

// lock locks all of s, or none. It waits for that long at most; 0: as long as it takes.
// All programs lock in the order of the keys' bytes, so none waits for another in a
// circle.
func (s *set) lock(ctx context.Context, wait time.Duration, try bool) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if wait > 0 && len(s.keys) > 1 { // one lock minds WithMaxWait, and says so
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, wait)
		defer cancel()
	}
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
	for _, key := range slices.Sorted(slices.Values(s.keys)) {
		if try {
			err = s.tryOne(ctx, key)
		} else {
			err = s.locks[key].LockContext(ctx)
		}
		if err != nil {
			return err
		}
		s.hold(key)
	}
	return nil
}

func (s *set) tryOne(ctx context.Context, key string) error {
	if ok, err := s.locks[key].TryLockContext(ctx); ok || err != nil {
		return err
	}
	text := "somebody else has it"
	if status, err := warlock.Inspect(ctx, s.client, key); err == nil && len(status.Holders) > 0 {
		h := status.Holders[0]
		if s.max > 0 {
			return noPermit(warlock.BusyError{Key: key, Holder: h.ID, Owner: h.Owner, Remaining: h.Remaining})
		}
		text = "held by " + holderText(h)
	}
	return fmt.Errorf("%w (lock %s): %s", warlock.ErrNotAcquired, strconv.Quote(key), text)
}

// hold notes that the lock of key is held.
func (s *set) hold(key string) {
	l := s.locks[key].Lease()
	s.leases[key] = l
	context.AfterFunc(l.Context(), func() {
		if errors.Is(context.Cause(l.Context()), warlock.ErrLeaseLost) {
			s.once.Do(func() { close(s.lost) })
		}
	})
}

// lease returns what the leases of s allow together.
func (s *set) lease(ttl time.Duration) job.Lease {
	return job.Lease{
		TTL:  ttl,
		Lost: s.lost,
		Deadline: func() (first time.Time) {
			for _, l := range s.leases {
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
	for key := range s.leases {
		e := s.locks[key].UnlockContext(context.Background())
		if errors.Is(e, warlock.ErrLeaseLost) {
			lost = e
		} else if e != nil {
			err = e
		}
		delete(s.leases, key)
	}
	return lost, err
}
