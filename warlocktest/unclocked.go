package warlocktest

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/lock"
)

// unclocked tracks the holders that renew by the real clock although the server follows the
// fake one. Advance would expire their keys without their knowledge, and so allow a second
// holder. It is safe for concurrent use.
type unclocked struct {
	mu    sync.Mutex
	holds []unclockedHold
}

type unclockedHold struct {
	key     string
	fence   int64
	expires time.Time // on the fake clock
}

// observer returns an Observer for a lock with the given TTL.
func (u *unclocked) observer(clock clockwork.Clock, ttl time.Duration) lock.Observer {
	return func(_ context.Context, e lock.Event) {
		u.mu.Lock()
		defer u.mu.Unlock()
		switch e.Kind {
		case lock.Acquired:
			u.holds = append(u.holds,
				unclockedHold{key: e.Key, fence: e.Fence, expires: clock.Now().Add(ttl)})
		case lock.Renewed:
			for i, h := range u.holds {
				if h.key == e.Key {
					u.holds[i].expires = clock.Now().Add(ttl)
				}
			}
		case lock.Released, lock.Lost:
			i := slices.IndexFunc(u.holds, func(h unclockedHold) bool {
				return h.key == e.Key && h.fence == e.Fence
			})
			if i >= 0 {
				u.holds = slices.Delete(u.holds, i, i+1)
			}
		}
	}
}

// expiredAt returns the key of a hold that the server has expired by then, if there is one.
func (u *unclocked) expiredAt(then time.Time) (key string, found bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, h := range u.holds {
		if !then.Before(h.expires) {
			return h.key, true
		}
	}
	return "", false
}
