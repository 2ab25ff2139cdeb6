package locktest

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// PermitLocker is a NewLocker for a Semaphore with one permit, for use by one
// goroutine. It sets only LockContext, TryLockContext, UnlockContext and Lease.
// Lease is nil after TryLockContext, because a Semaphore exposes it only to Do.
func PermitLocker(client redis.UniversalClient, ttl time.Duration, opts ...warlock.Option) Locker {
	p := &permit{sem: warlock.NewSemaphore(client, Key, 1, ttl, opts...)}
	return Locker{
		LockContext:    p.acquire,
		TryLockContext: p.sem.TryAcquireContext,
		UnlockContext:  p.release,
		Lease:          func() *warlock.Lease { return p.lease },
	}
}

type permit struct {
	sem   *warlock.Semaphore
	lease *warlock.Lease // nil unless Do runs
	end   chan struct{}  // ends Do
	done  <-chan error   // the result of Do
}

func (p *permit) acquire(ctx context.Context) (err error) {
	leases := make(chan *warlock.Lease)
	p.end = make(chan struct{})
	p.done = Go(func() error {
		return p.sem.Do(ctx, func(ctx context.Context) error {
			leases <- warlock.LeaseFrom(ctx)
			<-p.end
			return nil
		})
	})
	select {
	case p.lease = <-leases:
	case err = <-p.done:
	}
	return err
}

func (p *permit) release(ctx context.Context) error {
	if p.lease == nil {
		return p.sem.ReleaseContext(ctx)
	}
	p.lease = nil
	close(p.end)
	return <-p.done
}
