// Package remote asks Redis of locks, and ends or prolongs leases, by key and
// ID. It needs nothing of the process that holds the lock.
package remote

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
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
	err = lock.Within(ctx, server, "inspect", func() (err error) {
		answer, err = server.Inspect(ctx)
		return err
	})
	if err != nil {
		return s, err
	}
	return answer, nil
}

// listPage is how many keys a server looks at for one SCAN. That takes it about
// 0.1 ms.
const listPage = 500

// List yields the locks that are held or waited for, whose keys match pattern.
func List(
	ctx context.Context, client redis.UniversalClient, pattern string,
) iter.Seq2[Status, error] {
	if pattern == "" {
		pattern = "*"
	}
	return func(yield func(Status, error) bool) {
		servers, err := scanned(ctx, client)
		if err != nil {
			yield(Status{}, explain(ctx, pattern, err))
			return
		}
		l := &lister{client: client, seen: make(map[string]bool), yield: yield}
		for _, server := range servers {
			for _, names := range protocol.CompanionPatterns(pattern) {
				if err := l.scan(ctx, server, names); err != nil {
					if !errors.Is(err, errLeft) {
						yield(Status{}, explain(ctx, pattern, err))
					}
					return
				}
			}
		}
		if one, ok := client.(*redis.Client); ok && isPart(ctx, one) {
			yield(Status{}, explain(ctx, pattern, protocol.ErrPart))
		}
	}
}

// isPart reports whether server says that other servers of a cluster have keys too.
func isPart(ctx context.Context, server *redis.Client) bool {
	info, err := server.ClusterInfo(ctx).Result() // an error outside a cluster
	return err == nil && !strings.Contains(info, "cluster_size:1\r")
}

// explain returns the error with which a List ends, as users see it.
func explain(ctx context.Context, pattern string, err error) error {
	if ctx.Err() != nil {
		return fmt.Errorf("warlock: list %s: %w", protocol.Quote(pattern), err)
	}
	return protocol.ExplainList(pattern, err)
}

// scanned returns the servers on which the keys are.
func scanned(
	ctx context.Context, client redis.UniversalClient,
) (servers []redis.Cmdable, err error) {
	if err := protocol.Check(client); err != nil {
		return nil, err
	}
	cluster, ok := client.(*redis.ClusterClient)
	if !ok {
		return []redis.Cmdable{client}, nil
	}
	var mu sync.Mutex
	err = send.Bounded(ctx, cluster, func(ctx context.Context) error {
		return cluster.ForEachMaster(ctx, func(_ context.Context, master *redis.Client) error {
			mu.Lock()
			defer mu.Unlock()
			servers = append(servers, master)
			return nil
		})
	})
	return servers, err
}

// errLeft says that the loop over a List was left.
var errLeft = errors.New("left")

// A lister is one loop over a List.
type lister struct {
	client redis.UniversalClient
	seen   map[string]bool // the keys of locks: a lock has several companions
	yield  func(Status, error) bool
}

// scan yields the locks whose companions on server match names.
func (l *lister) scan(ctx context.Context, server redis.Cmdable, names string) error {
	for cursor := uint64(0); ; {
		found, next, err := server.Scan(ctx, cursor, names, listPage).Result()
		if err != nil {
			return err
		}
		var locks []*protocol.Lock
		for _, name := range found {
			key := protocol.KeyOf(name)
			if key == "" || l.seen[key] {
				continue
			}
			l.seen[strings.Clone(key)] = true
			if found, err := protocol.New(l.client, key); err == nil {
				locks = append(locks, found)
			}
		}
		if err := l.inspect(ctx, locks); err != nil {
			return err
		}
		if cursor = next; cursor == 0 {
			return nil
		}
	}
}

// inspect yields those of locks that are held or waited for.
func (l *lister) inspect(ctx context.Context, locks []*protocol.Lock) error {
	statuses, errs := protocol.InspectTogether(ctx, l.client, locks)
	for i, s := range statuses {
		err := errs[i]
		switch {
		case err != nil && ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			err = locks[i].Explain("list", err)
			s.Key = locks[i].Key()
		case !s.Held && len(s.Waiting) == 0:
			continue
		}
		if !l.yield(s, err) {
			return errLeft
		}
	}
	return nil
}
