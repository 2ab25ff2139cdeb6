package main

import (
	"context"
	"fmt"

	"github.com/bsm/redislock"

	"github.com/warlock-go/warlock"
)

// severalKeys returns the keys that one call locks in the case "several".
func severalKeys(prefix string) []string {
	keys := make([]string, 8)
	for i := range keys {
		keys[i] = fmt.Sprint(prefix, ":", i)
	}
	return keys
}

var warlockLockAll = library{name: "warlock", connect: func(e env) client {
	k := warlock.NewKeyed(e.newRedis(e.addrs[0]), "k:", e.ttl)
	return func(key string) locker {
		ids := severalKeys(key)
		var unlockAll func()
		lock := func(ctx context.Context) (err error) {
			unlockAll, err = k.LockAll(ctx, ids...)
			return err
		}
		unlock := func(context.Context) error {
			unlockAll()
			return nil
		}
		return locker{lock: lock, unlock: unlock}
	}
}}

// redislockMulti is the only peer that locks several keys in one call.
var redislockMulti = library{name: "redislock", connect: func(e env) client {
	c := redislock.New(e.newRedis(e.addrs[0]))
	return func(key string) locker {
		keys := severalKeys(key)
		var held *redislock.Lock
		lock := func(ctx context.Context) (err error) {
			held, err = c.ObtainMulti(ctx, keys, e.ttl, nil)
			return err
		}
		unlock := func(ctx context.Context) error { return held.Release(ctx) }
		return locker{lock: lock, unlock: unlock}
	}
}}
