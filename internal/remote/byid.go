package remote

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/protocol"
)

// patience is how long Release tries again while Redis is in trouble.
const patience = time.Second

// Release frees the lock under key if id holds it, or if the lock stays taken
// after the unlock of id.
func Release(ctx context.Context, client redis.UniversalClient, key, id string) error {
	server, err := protocol.New(client, key)
	if err != nil {
		return err
	}
	return lock.CallWithContext(ctx, server, "release", func() error {
		err := release(ctx, server, id)
		if stays := protocol.MinHoldID(id); stays != id && errors.Is(err, protocol.ErrNotHeld) {
			err = release(ctx, server, stays)
		}
		return err
	})
}

// release tries to free the lock until Redis answers, or until its patience ends. It
// then returns the error of the last try that ended by itself.
func release(ctx context.Context, server *protocol.Lock, id string) error {
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var trouble error
	err := server.NewRelease(id, 0).Run(limited, func(err error) { trouble = err })
	if trouble != nil && errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return trouble
	}
	return err
}

// Extend makes the lease of id live for at least ttl from now.
func Extend(ctx context.Context, client redis.UniversalClient, key, id string, ttl time.Duration) error {
	server, err := protocol.New(client, key)
	if err == nil {
		err = lock.CheckTTL(key, ttl)
	}
	if err != nil {
		return err
	}
	return lock.CallWithContext(ctx, server, "extend", func() error { return server.Extend(ctx, id, ttl) })
}
