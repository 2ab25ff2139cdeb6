package driver

import (
	"context"
	"math/bits"

	"github.com/redis/go-redis/v9"
)

// drain uses up the closed connections that the next commands for a pool of server would get. It
// sends one PING at a time, until one is answered or no connection is idle. Unlike repeating the
// script, that shows hooks no errors, other than from the handshake of a connection that was never
// used. Unlike a sweep, it leaves the other connections to the program meanwhile.
//
// A PING takes a round trip if a proxy answers it with a reset. So drain waits only for the first,
// second, fourth, eighth connection and so on. It closes those in between, although some may work.
//
// It returns the error of a PING that has timed out or found no connection. A command would only
// take as long again to fail.
func drain(ctx context.Context, server *redis.Client, pool PoolKind) error {
	for i := range idleConns(server, pool) { // MinIdleConns may keep adding more
		if bits.OnesCount32(i+1) > 1 && closeIdle(ctx, server, pool) {
			continue
		}
		if idleConns(server, pool) == 0 {
			return nil
		}
		switch err := ping(ctx, server, pool, func(*redis.Options) {}); {
		case IsTimeout(err) || IsNotSent(err):
			return err
		case !IsDisconnect(err):
			return nil
		}
	}
	return nil
}

// Drain is drain for s.
func (s poolOwner) Drain(ctx context.Context, pool PoolKind) error { return drain(ctx, s.client, pool) }
