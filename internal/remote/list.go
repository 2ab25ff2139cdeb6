package remote

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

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
		l := &lister{client: client, seen: make(map[string]bool), yield: yield}
		if err := l.list(ctx, pattern); err != nil && !errors.Is(err, errLeft) {
			send.Repanic(err)
			yield(Status{}, explain(ctx, pattern, err))
		}
	}
}

// list yields the locks of all servers.
func (l *lister) list(ctx context.Context, pattern string) error {
	if err := protocol.Check(l.client); err != nil {
		return err
	}
	masters, err := send.Masters(ctx, l.client)
	if err != nil {
		return err
	}
	if l.prefix, err = send.KeyPrefix(ctx, l.client, pattern); err != nil {
		return err
	}
	for _, master := range masters {
		if err := l.scanAll(ctx, master, pattern); err != nil {
			return err
		}
	}
	if masters != nil {
		return nil
	}
	if err := l.scanAll(ctx, l.client, pattern); err != nil {
		return err
	}
	return checkWhole(ctx, l.client)
}

// checkWhole returns an error if server is a node of a cluster whose other nodes may have
// keys too.
func checkWhole(ctx context.Context, server redis.UniversalClient) error {
	info, err := server.ClusterInfo(ctx).Result() // an error outside a cluster
	switch {
	case err == nil && !strings.Contains(info, "cluster_size:1\r"):
		return protocol.ErrPartialScan
	case protocol.IsDenied(err) && isNode(ctx, server):
		return err
	}
	return nil
}

// isNode reports whether server runs in cluster mode. It asks by HELLO, which no ACL denies.
func isNode(ctx context.Context, server redis.UniversalClient) bool {
	hello := redis.NewMapStringInterfaceCmd(ctx, "hello")
	return server.Process(ctx, hello) == nil && hello.Val()["mode"] == "cluster"
}

// explain returns the error with which a List ends, as users see it.
func explain(ctx context.Context, pattern string, err error) error {
	if ctx.Err() != nil {
		return fmt.Errorf("warlock: list %s: %w", protocol.Quote(pattern), err)
	}
	return protocol.WrapListError(pattern, err)
}

// errLeft says that the loop over a List was left.
var errLeft = errors.New("left")

// A lister is one loop over a List.
type lister struct {
	client redis.UniversalClient
	prefix string          // that hooks of the client put in front of keys
	seen   map[string]bool // the keys of locks: a lock has several companions
	yield  func(Status, error) bool
}

// scanAll yields the locks on server whose keys match pattern.
func (l *lister) scanAll(ctx context.Context, server redis.UniversalClient, pattern string) error {
	for _, names := range protocol.CompanionPatterns(pattern) {
		if err := l.scan(ctx, server, globEscaper.Replace(l.prefix)+names); err != nil {
			return err
		}
	}
	return nil
}

var globEscaper = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`)

// page runs one SCAN, and returns the names as the server has them.
func (l *lister) page(
	ctx context.Context, server redis.UniversalClient, cursor uint64, match string,
) (names []string, next uint64, err error) {
	if l.prefix == "" {
		return server.Scan(ctx, cursor, match, listPage).Result()
	}
	return protocol.ScanByScript(ctx, server, cursor, match, listPage)
}

// scan yields the locks whose companions on server match names.
func (l *lister) scan(ctx context.Context, server redis.UniversalClient, names string) error {
	for cursor := uint64(0); ; {
		found, next, err := l.page(ctx, server, cursor, names)
		if err != nil {
			return err
		}
		var locks []*protocol.Lock
		for _, name := range found {
			key := protocol.KeyOf(strings.TrimPrefix(name, l.prefix))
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
	statuses, errs := protocol.InspectAll(ctx, l.client, locks)
	for i, s := range statuses {
		err := errs[i]
		send.Repanic(err)
		switch {
		case err != nil && ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			err = locks[i].WrapError("list", err)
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
