package driver

import (
	"context"
	_ "embed" // for locate.lua
	"slices"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"
)

// A SELECT of the program's leaves a pooled connection on another database, where every lock would
// look free. So each script selects the client's own database, which lasts only for that script.
//
// That database is the one on which a new connection starts. It need not be Options.DB, because
// OnConnect or a proxy may choose another. So the client asks the server, before its first script.

// anyDatabase makes a script select nothing.
const anyDatabase = ""

// LocateSource is the script that asks. Any command may return its errors.
//
//go:embed locate.lua
var LocateSource string

// learnDatabase returns the database for the scripts of t. It may use a round trip in t's pool.
func (a *adapter) learnDatabase(ctx context.Context, t *Trip, n naming) (db any, err error) {
	if db := a.database.Load(); db != nil {
		return db, nil
	}
	// Only scripts that do not write may do without a database.
	writer := slices.IndexFunc(t.Scripts, func(s Script) bool { return !s.ReadOnly })
	s := &t.Scripts[max(writer, 0)]
	if t.Server == nil || len(s.Keys) == 0 || s.ReadOnly && a.mayNotWrite.Load() {
		return anyDatabase, nil
	}
	found, err := a.locate(ctx, t, s, n)
	switch {
	case err == nil:
		if a.database.CompareAndSwap(nil, found.db) && found.eviction != "" {
			a.eviction.Store(&found.eviction)
		}
		return a.database.Load(), nil
	case s.ReadOnly && IsServerError(err):
		a.mayNotWrite.Store(IsDeniedInScript(err) || ReplyContains(err, "READONLY"))
		return anyDatabase, nil
	}
	return nil, err
}

// SelectsDatabase reports whether the client has learned its database, and its scripts select it.
func (a *adapter) SelectsDatabase() bool {
	db := a.database.Load()
	return db != nil && db != anyDatabase
}

// TakeEvictionPolicy returns the server's maxmemory-policy if it is known to evict keys, but only
// once. Otherwise it returns "".
func (a *adapter) TakeEvictionPolicy() string {
	if policy := a.eviction.Load(); policy != nil && a.eviction.CompareAndSwap(policy, nil) {
		return *policy
	}
	return ""
}

// A location is the reply of locate.lua.
type location struct{ db, eviction string }

// locate asks a pooled connection, with the keys of s, which saves a dial. Only a new one can
// confirm a database that is not the expected one.
func (a *adapter) locate(
	ctx context.Context, t *Trip, s *Script, n naming,
) (l location, err error) {
	locate := Script{
		Body: LocateSource, BySource: true, MayRetry: s.MayRetry,
		Keys: s.Keys[:min(len(s.Keys), 2)],
	}
	if t.Pool == MainPool {
		l, err = parseLocation(a.process(ctx, s.Key(), locate.build(ctx, n)))
	} else {
		l, err = parseLocation(a.exec(ctx, a.client, n, []Script{locate}, nil)[0])
	}
	server := clientOf(t.Server)
	o := server.Options()
	if err != nil || l.db == anyDatabase || l.db == strconv.Itoa(o.DB) && o.OnConnect == nil {
		return l, err
	}
	if a.cluster != nil { // the node lacks the hook that adds the prefix, which an ACL may require
		locate.Keys = []any{a.asSent(locate.Keys[len(locate.Keys)-1].(string))}
	}
	err = onNewConnection(ctx, server, func(ctx context.Context, conn *redis.Conn) error {
		cmd := locate.build(ctx, n)
		l, err = parseLocation(resultOf(cmd, conn.Process(ctx, cmd)))
		return err
	})
	return l, err
}

func parseLocation(r Result) (l location, err error) {
	reply, _ := r.Reply.(string)
	l.db, l.eviction, _ = strings.Cut(reply, " ")
	if _, err := strconv.Atoi(l.db); err != nil {
		l.db = anyDatabase
	}
	return l, r.Err
}
