// Package remote inspects, lists, releases and extends locks by key and ID. It
// talks only to Redis, so it works on locks that other processes hold.
package remote

import (
	"context"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/protocol"
)

// The results of Inspect and List.
type (
	Status = protocol.Status
	Holder = protocol.Holder
	Waiter = protocol.Waiter
)

// OwnerOf returns the owner in id, or "" if there is none.
func OwnerOf(id string) string { return protocol.OwnerOf(id) }

// LimitOf returns the semaphore limit in id, or 0 if there is none.
func LimitOf(id string) int { return protocol.LimitOf(id) }

// Inspect returns the holders and waiters of a lock.
func Inspect(ctx context.Context, client redis.UniversalClient, key string) (s Status, err error) {
	server, err := protocol.New(client, key)
	if err != nil {
		return s, err
	}
	var result Status // not s: the request may still write it after ctx ends
	err = lock.CallWithContext(ctx, server, "inspect", func() (err error) {
		result, err = server.Inspect(ctx)
		return err
	})
	if err != nil {
		return s, err
	}
	return result, nil
}
