// Package remote asks Redis of locks, and ends or prolongs leases, by key and
// ID. It needs nothing of the process that holds the lock.
package remote

import (
	"context"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/protocol"
)

// What Inspect says.
type (
	Status = protocol.Status
	Holder = protocol.Holder
	Waiter = protocol.Waiter
)

// OwnerOf returns the owner that id names, or "".
func OwnerOf(id string) string { return protocol.OwnerOf(id) }

// LimitOf returns the limit of the semaphore of which id has asked for a permit, or 0.
func LimitOf(id string) int { return protocol.LimitOf(id) }

// Inspect asks Redis who holds the lock and who waits for it.
func Inspect(ctx context.Context, client redis.UniversalClient, key string) (s Status, err error) {
	server, err := protocol.New(client, key)
	if err != nil {
		return s, err
	}
	var answer Status // belongs to the request while that is under way
	err = lock.CallWithContext(ctx, server, "inspect", func() (err error) {
		answer, err = server.Inspect(ctx)
		return err
	})
	if err != nil {
		return s, err
	}
	return answer, nil
}
