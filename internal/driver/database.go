package driver

import (
	"context"
	_ "embed" // for locate.lua
	"slices"
	"strconv"

	"github.com/redis/go-redis/v9"
)

// A SELECT of the program's leaves a pooled connection on another database, where every lock would
// look free. So each script selects the client's own database, which lasts only for that script.
//
// That database is the one on which a new connection starts. It need not be Options.DB, because
// OnConnect or a proxy may choose another. So the client asks the server, before its first script.

// anyDatabase makes a script select nothing.
const anyDatabase = ""

//go:embed locate.lua
var locateSource string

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
	db, err = a.findDatabase(ctx, t, s, n)
	switch {
	case err == nil:
		a.database.CompareAndSwap(nil, db)
		return a.database.Load(), nil
	case s.ReadOnly && IsServerError(err):
		a.mayNotWrite.Store(IsDeniedInScript(err) || ReplyContains(err, "READONLY"))
		return anyDatabase, nil
	}
	return nil, err
}

// findDatabase asks a pooled connection, with the keys of s, which saves a dial. Only a new one can
// confirm an answer that is not the expected one.
func (a *adapter) findDatabase(
	ctx context.Context, t *Trip, s *Script, n naming,
) (db string, err error) {
	locate := Script{
		Body: locateSource, BySource: true, MayRetry: s.MayRetry,
		Keys: s.Keys[:min(len(s.Keys), 2)],
	}
	if t.Pool == MainPool {
		db, err = parseDatabase(a.process(ctx, s.Key(), locate.build(ctx, n)))
	} else {
		db, err = parseDatabase(a.exec(ctx, a.client, n, []Script{locate}, nil)[0])
	}
	server := clientOf(t.Server)
	o := server.Options()
	if err != nil || db == anyDatabase || db == strconv.Itoa(o.DB) && o.OnConnect == nil {
		return db, err
	}
	if a.cluster != nil { // the node lacks the hook that adds the prefix, which an ACL may require
		locate.Keys = []any{a.asSent(locate.Keys[len(locate.Keys)-1].(string))}
	}
	err = onNewConnection(ctx, server, func(ctx context.Context, conn *redis.Conn) error {
		cmd := locate.build(ctx, n)
		db, err = parseDatabase(resultOf(cmd, conn.Process(ctx, cmd)))
		return err
	})
	return db, err
}

func parseDatabase(r Result) (string, error) {
	db, _ := r.Reply.(string)
	if _, err := strconv.Atoi(db); err != nil {
		db = anyDatabase
	}
	return db, r.Err
}
