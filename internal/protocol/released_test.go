package protocol_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A process asks for the lock by the scripts of a released version.
type process struct {
	t                       *testing.T
	client                  *redis.Client
	acquire, release, renew string

	label func(owner string) string // how the IDs of an owner end
}

// source returns a script of a version, whose parts testdata has.
func source(t *testing.T, version string, parts ...string) string {
	t.Helper()
	var all strings.Builder
	for _, part := range parts {
		text, err := os.ReadFile(filepath.Join("testdata", version, part+".lua"))
		if err != nil {
			t.Fatal(err)
		}
		all.Write(text)
	}
	return all.String()
}

func newProcess010(t *testing.T, client *redis.Client) process {
	t.Helper()
	const version = "0.1.0"
	return process{
		t, client,
		source(t, version, "lock", "acquire", "share", "queue", "contend"),
		source(t, version, "lock", "release", "share", "queue", "handon"),
		"", func(string) string { return "" },
	}
}

// newProcess2f313a0 returns a process of that commit. Its scripts are without comments here.
func newProcess2f313a0(t *testing.T, client *redis.Client) process {
	t.Helper()
	const version = "2f313a0"
	return process{
		t, client,
		source(t, version, "lock", "acquire", "share", "waiters", "queue", "enqueue", "refuse", "contend"),
		source(t, version, "lock", "release", "share", "waiters", "queue", "leave", "handoff"),
		source(t, version, "lock", "share", "renew"),
		func(owner string) string {
			return "/" + strings.NewReplacer("%", "%25", " ", "%20").Replace(owner)
		},
	}
}

// run returns the reply of a script.
func (p process) run(script string, args ...any) any {
	p.t.Helper()
	keys := []string{key, fence, queue, waiters, readers, deadlines}
	reply, err := p.client.Eval(p.t.Context(), script, keys, args...).Result()
	if err != nil {
		p.t.Fatal(err)
	}
	return reply
}

// request asks for the lock as a writer, whose mailbox is open, for the round'th time. It
// returns the token if the lock is granted, and otherwise the refusal. A writer that is
// refused queues.
func (p process) request(id string, round int) (token int64, refusal []any) {
	p.t.Helper()
	lifetime := (ttl + protocol.FloorLifetime).Milliseconds()
	reply := p.run(p.acquire, id, ttl.Milliseconds(), lifetime, 0, round, 0, 1, "w", "")
	token, _ = reply.(int64)
	refusal, _ = reply.([]any)
	return token, refusal
}

// ask reports whether the lock is granted.
func (p process) ask(id string) bool {
	p.t.Helper()
	_, refusal := p.request(id, 1)
	return refusal == nil
}

// frees reports whether id held the lock, which it releases.
func (p process) frees(id string) bool {
	p.t.Helper()
	return p.run(p.release, id, protocol.FloorLifetime.Milliseconds(), 0) == int64(1)
}

func (p process) unlock(id string) {
	p.t.Helper()
	if !p.frees(id) {
		p.t.Errorf("%s does not hold the lock", id)
	}
}

// oddOwners has each character that an owner may have, at its ends and inside.
func oddOwners() []string {
	owners := []string{strings.Repeat(":", protocol.MaxOwner)}
	for c := ' '; c <= '~'; c++ {
		owners = append(owners, string([]rune{c, 'a', c, c, '1', c}))
	}
	return owners
}

// Processes of a released version tell a waiter of its grant, and a reader that a writer
// waits, whatever the owner is. They get their turns from it, too.
func TestOwnersBesideVersion010(t *testing.T) { ownersBeside(t, newProcess010) }

func TestOwnersBesideVersion2f313a0(t *testing.T) { ownersBeside(t, newProcess2f313a0) }

func ownersBeside(t *testing.T, newProcess func(*testing.T, *redis.Client) process) {
	t.Helper()
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l, older := newLock(t, s.Client()), newProcess(t, s.Client())
		next, nextOlder := listen(t, s.Client(), 1), listen(t, s.Client(), 2)
		for n, owner := range oddOwners() {
			if !protocol.IsOwner(owner) {
				t.Fatalf("%q is no owner", owner)
			}
			today, before := id(1, n)+protocol.Label(owner), id(2, 2*n)+older.label(owner)
			if !older.ask(before) {
				t.Fatalf("%s finds the lock taken", before)
			}
			enqueue(t, l, protocol.Request{ID: today, AskSubscribed: true})
			after := id(2, 2*n+1) + older.label(owner)
			if older.ask(after) {
				t.Fatalf("%s passes the owner %q", after, owner)
			}
			older.unlock(before)
			if s.Get(key) != today {
				t.Fatalf("the owner %q waits, and the lock is %q's", owner, s.Get(key))
			}
			wantGrant(t, next, 0, protocol.Notice{ID: today, Round: 1})
			if err := release(t, l, today); err != nil {
				t.Fatal(err)
			}
			wantGrant(t, nextOlder, 0, protocol.Notice{ID: after, Round: 1})
			older.unlock(after)

			read(t, l, today, ttl)
			if older.ask(after) {
				t.Fatalf("%s writes while the owner %q reads", after, owner)
			}
			wantGrant(t, next, -1, protocol.Notice{ID: today}) // a writer waits
			if err := release(t, l, today); err != nil {
				t.Fatal(err)
			}
			wantGrant(t, nextOlder, 0, protocol.Notice{ID: after, Round: 1})
			older.unlock(after)
		}
	})
}

// A lock stays taken after its release. A process of 2f313a0 is refused, and knows the owner. It
// gets the lock when the time is over. Until then no request of the former holder changes
// anything, and its own version can free the lock by the ID that Redis shows.
func TestLockThatStaysTakenBesideVersion2f313a0(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		const left = 10 * time.Minute
		l, older := newLock(t, s.Client()), newProcess2f313a0(t, s.Client())
		for _, mode := range []protocol.Mode{protocol.Write, protocol.Read} {
			s.Do("FLUSHALL")
			former := id(1, 1) + protocol.Label("billing")
			waiter := id(2, 1) + older.label("a:b")
			stays := func() int64 {
				t.Helper()
				g, err := l.Acquire(t.Context(), protocol.Request{ID: former, Mode: mode, TTL: ttl})
				if err != nil || !g.Granted {
					t.Fatal(g, err)
				}
				if err := lingers(l, former, left).Try(t.Context()); err != nil {
					t.Fatal(err)
				}
				return g.Token
			}

			token := stays()
			_, refusal := older.request(waiter, 1)
			if len(refusal) != 5 {
				t.Fatalf("mode %v: the lock does not stay taken: %v", mode, refusal)
			}
			ms, _ := refusal[0].(int64)
			holder, _ := refusal[4].(string)
			if !about(time.Duration(ms)*time.Millisecond, left) || holder != protocol.Staying(former) {
				t.Errorf("mode %v: the lock is %q's for %v ms, want %v", mode, holder, ms, left)
			}
			if ids := queued(t, s); len(ids) != 1 || ids[0] != waiter {
				t.Errorf("mode %v: %q queue, want the waiter", mode, ids)
			}

			renewed := older.run(older.renew, former, (2 * left).Milliseconds(), protocol.FloorLifetime.Milliseconds(), token)
			if renewed != int64(0) || older.frees(former) {
				t.Errorf("mode %v: the former holder still has the lock", mode)
			}
			if !about(s.TTL(key), left) || older.ask(waiter) {
				t.Errorf("mode %v: the lock is taken for %v, want %v", mode, s.TTL(key), left)
			}

			s.Expire(key)
			next, _ := older.request(waiter, 3)
			if next <= token {
				t.Errorf("mode %v: the waiter has token %d after %d", mode, next, token)
			}
			older.unlock(waiter)
			if last := stays(); last <= next {
				t.Errorf("mode %v: the next holder has token %d after %d", mode, last, next)
			}
			older.unlock(protocol.Staying(former))
			if s.Get(key) != "" {
				t.Errorf("mode %v: %q has the lock", mode, s.Get(key))
			}
		}
	})
}
