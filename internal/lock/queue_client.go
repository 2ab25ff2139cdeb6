package lock

import (
	"cmp"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/google/uuid"

	"github.com/warlock-go/warlock/internal/busy"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/lograte"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/quorum"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/weakmap"
)

// The library has no Close, so it keeps the state of each go-redis client in two weak maps. Neither
// refers to a client that is a pointer: its hooks may refer to a lock, and then nothing would be
// collected.
var (
	clients  weakmap.Values[client] // while a lock, a request or a timer uses the client
	memories weakmap.Keys[memory]   // while the client exists
)

// A client is what all locks and calls on one go-redis client share. Each of its parts points
// into it, so it lives as long as any of them is in use.
type client struct {
	direct             *send.Client
	permissions        *protocol.Permissions
	subscriber         func() *notify.Subscriber // created on first use; a quorum has its own
	releases           cleanup.ReleaseQueue
	logLimiter         lograte.Limiter
	tries              busy.Tries
	lastAcquireLatency *atomic.Int64

	byKey   *weakmap.Values[group]         // by clock
	quorums *weakmap.Values[quorum.Quorum] // those whose first server this is
}

// A memory is what the library has learned about a go-redis client from its servers. A client
// may be collected between two calls of Acquire, and this must not be lost with it.
type memory struct {
	naming             driver.Naming
	permissions        protocol.Permissions
	lastAcquireLatency atomic.Int64 // see group.acquireLatency
}

// clientOf returns the client of r, which must have passed driver.Check.
func clientOf(r driver.Redis) *client {
	return clients.Get(weakmap.IdentityOf(r), func() *client { return newClient(r) })
}

func newClient(r driver.Redis) *client {
	c := &client{
		byKey:   new(weakmap.Values[group]),
		quorums: new(weakmap.Values[quorum.Quorum]),
	}
	// A wrapper may add its own prefix to keys, but it logs in as the client that it wraps.
	c.direct = send.NewClient(driver.New(r, &memories.Get(r).naming), c)
	c.logLimiter.Closed = c.direct.Closed
	underlying := memories.Get(driver.Underlying(r))
	c.permissions = &underlying.permissions
	c.lastAcquireLatency = &underlying.lastAcquireLatency
	c.subscriber = sync.OnceValue(func() *notify.Subscriber {
		return notify.NewSubscriber(c.direct, uuid.NewString(), c.releaseLateGrant)
	})
	return c
}

// releaseLateGrant is the [notify.ReleaseFunc] of c.
func (c *client) releaseLateGrant(l *protocol.Lock, id string) {
	l.SharePermissions(c.permissions)
	c.releases.AddLateGrant(l.NewRelease(id))
}

// checkClient returns an error if r, which was given for key, is nil or unsupported.
func checkClient(r driver.Redis, key string) error {
	if err := driver.Check(r); err != nil {
		return fmt.Errorf("warlock: the client for key %s %w", protocol.Quote(key), err)
	}
	return nil
}

// DirectOf returns the send.Client that the locks of r use. r must have passed driver.Check.
func DirectOf(r driver.Redis) *send.Client { return clientOf(r).direct }

// Open returns the lock on key for requests that bypass the engine. It fails if r is nil or
// unsupported, or if key is invalid.
func Open(r driver.Redis, key string) (*protocol.Lock, error) {
	if err := checkClient(r, key); err != nil {
		return nil, err
	}
	return protocol.New(DirectOf(r), key)
}

// RecordRelease tells the locks of r that id was released by a request that bypassed the engine.
func RecordRelease(r driver.Redis, id string) { clientOf(r).releases.Released.Add(id) }

// quorumOf returns the Quorum of servers, in this order. They must have passed quorum.Check.
func quorumOf(servers []driver.Redis, s *Settings) *quorum.Quorum {
	// A slice cannot be the key of a map, but a linked list of comparable values can.
	type list struct{ before, last weakmap.Identity }
	var first *client
	var members []quorum.Member
	identity := weakmap.IdentityOf(s.Persistent)
	for _, r := range servers {
		c := clientOf(r)
		first = cmp.Or(first, c)
		members = append(members, quorum.Member{Client: c.direct, Permissions: c.permissions})
		identity = weakmap.IdentityOf(list{before: identity, last: weakmap.IdentityOf(c)})
	}
	return first.quorums.Get(identity, func() *quorum.Quorum {
		return quorum.New(members, s.Persistent)
	})
}
