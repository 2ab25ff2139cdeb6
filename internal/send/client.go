package send

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

// The packages between this one and package warlock do not see the client types of go-redis.
// They use the interfaces below, which keeps them quick to compile.
//
// A redis.Client has fields of generic types, for which the compiler generates about 3,000
// wrapper methods. It does so again in each package that uses a type leading to redis.Client,
// even through a private field, and that takes seconds. Examples are redis.UniversalClient,
// redis.Options and redis.PubSub. A Mutex would pass the cost on to each package of a user's.
//
// An inlined function brings its types along, so the constructors here are marked noinline.
// TestOnlyTheEdgeSeesTheClient checks the result.

// A Redis is the user's redis.UniversalClient, with the methods that other packages call.
type Redis interface {
	Process(ctx context.Context, cmd redis.Cmder) error
	Info(ctx context.Context, sections ...string) *redis.StringCmd
	ClusterInfo(ctx context.Context) *redis.StringCmd
}

// A Client is a Redis and what this package knows about it. As a Sender, it batches commands
// only if it runs out of connections. It is safe for concurrent use. [direct] documents the
// methods.
type Client interface {
	Sender
	Redis() Redis
	Describe() Description

	// Other ways to send.
	NewPipeline() Sender
	Batch(ctx context.Context, commands []Command) []Result
	Subscribe(ctx context.Context, channel string) PubSub
	Scan(ctx context.Context, cursor uint64, match string, count int64) ([]string, uint64, error)

	// Keys and scripts.
	KeyPrefix(ctx context.Context, key string) (string, error)
	FirstRun(hash any) bool

	// Servers and connections.
	Masters(ctx context.Context) ([]Client, error)
	ServerOf(key string) Server
	Unreachable(key string) error
	HasConnection(key string) bool
	RespondsWithin(key string, d time.Duration) bool
	Closed(key string) bool
	AfterAbandoned(id string, f func())
}

// A Server identifies one of a client's servers. It is comparable.
type Server any

// A PubSub is a *redis.PubSub.
type PubSub interface {
	ReceiveTimeout(ctx context.Context, timeout time.Duration) (any, error)
	Close() error
}

// Check returns an error if client is nil or unsupported. Its text is a predicate of the client.
func Check(client Redis) error {
	if isNil(client) {
		return errors.New("is nil: pass a connected redis.UniversalClient")
	}
	var kind, failover string
	switch Underlying(client).(type) {
	case *redis.Ring:
		kind = "Ring"
		failover = "routes a key to another shard"
	case interface{ ActiveDatabaseID() int }: // experimental type that go-redis may remove
		kind = "MultiDBClient"
		failover = "switches to another database"
	default:
		return nil
	}
	return fmt.Errorf("is a redis.%s, which %s when a server is unreachable, "+
		"so a lock could have two holders: use a single-server client or a ClusterClient",
		kind, failover)
}

// isNil reports whether client is nil, or wraps a client that is. A wrapper with a nil field
// may override its methods, so the only way to tell is to call one that sends nothing.
func isNil(client Redis) bool {
	if c, ok := client.(*redis.Client); ok {
		return c == nil
	}
	err := Guard(func() error {
		client.(redis.UniversalClient).Pipeline()
		return nil
	})
	return err != nil
}

// IsCluster reports whether client is or wraps a redis.ClusterClient.
//
//go:noinline
func IsCluster(client Redis) bool {
	_, ok := Underlying(client).(*redis.ClusterClient)
	return ok
}

// A Description is what other packages need to know about the [Underlying] client.
type Description struct {
	Kind        Kind
	Wrapped     bool          // the user's client is of another type than the Underlying one
	MaxRetries  int           // how many times it retries a failed command
	ReadTimeout time.Duration // for Single and Cluster
	Addr        string        // for Single
	TLS         bool          // for Single
}

// A Kind is a type of go-redis client.
type Kind int

// The kinds.
const (
	Other   Kind = iota
	Single       // a redis.Client, which may follow a Sentinel
	Cluster      // a redis.ClusterClient
)

// defaultRetries is go-redis's default for MaxRetries.
const defaultRetries = 3

// Describe returns the client's current configuration.
func (d *direct) Describe() Description {
	switch c := Underlying(d.client).(type) {
	case *redis.Client:
		o := c.Options()
		return Description{
			Kind: Single, Wrapped: d.client != c, MaxRetries: o.MaxRetries,
			ReadTimeout: o.ReadTimeout, Addr: o.Addr, TLS: o.TLSConfig != nil,
		}
	case *redis.ClusterClient:
		return Description{
			Kind: Cluster, Wrapped: d.client != c, MaxRetries: defaultRetries,
			ReadTimeout: c.Options().ReadTimeout,
		}
	}
	return Description{Kind: Other, MaxRetries: defaultRetries}
}

// Redis returns the user's client.
func (d *direct) Redis() Redis { return d.client }

// Subscribe calls the client's method of that name.
func (d *direct) Subscribe(ctx context.Context, channel string) PubSub {
	return d.client.Subscribe(ctx, channel)
}

// Scan calls the client's method of that name, and again if the connection was closed. For
// ErrClosed, see verifyClosed.
func (d *direct) Scan(
	ctx context.Context, cursor uint64, match string, count int64,
) (keys []string, next uint64, err error) {
	keys, next, err = d.client.Scan(ctx, cursor, match, count).Result()
	if isDisconnect(err) && d.single != nil {
		if err = drain(ctx, d.single, mainPool); err == nil {
			keys, next, err = d.client.Scan(ctx, cursor, match, count).Result()
		}
	}
	if errors.Is(err, redis.ErrClosed) && !d.confirmsClosed(ctx, match) {
		err = errConnClosed
	}
	return keys, next, err
}
