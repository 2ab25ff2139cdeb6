package protocol_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	key   = "invoice:42"
	fence = "warlock:{invoice:42}:fence"
	ttl   = time.Minute
)

func newLock(t *testing.T, client redis.UniversalClient) *protocol.Lock {
	t.Helper()
	noteNumbers(t, client)
	l, err := protocol.New(client, key)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// acquire returns the token of an acquisition. The test ends unless it is
// granted.
func acquire(t *testing.T, l *protocol.Lock, id string) int64 {
	t.Helper()
	grant, err := l.Acquire(t.Context(), protocol.Request{ID: id, TTL: ttl})
	if err != nil || !grant.Granted {
		t.Fatalf("acquire for %s: %+v, %v", id, grant, err)
	}
	return grant.Token
}

// about reports whether got is want, less the time that a busy machine takes. Scripts
// round what they give a key up to the next millisecond.
func about(got, want time.Duration) bool {
	return got > want-redistest.Patience && got <= want+time.Millisecond
}

// release releases id, and returns the error.
func release(t testing.TB, l *protocol.Lock, id string) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), redistest.Patience)
	defer cancel()
	return l.NewRelease(id, 0).Run(ctx, func(error) {})
}

// renew renews the lease of id, and returns the error. The test fails if the
// answer says that others wait.
func renew(t testing.TB, l *protocol.Lock, id string, token int64, ttl time.Duration) error {
	t.Helper()
	waiting, err := l.Renew(t.Context(), protocol.Renewal{ID: id, Token: token, TTL: ttl})
	if waiting {
		t.Error("the renewal says that others wait")
	}
	return err
}

func TestAcquire(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		token := acquire(t, l, "a")
		if s.Get(key) != "a" || !about(s.TTL(key), ttl) {
			t.Errorf("the lock holds %q for %v", s.Get(key), s.TTL(key))
		}
		if got := s.Get(fence); got != strconv.FormatInt(token, 10) ||
			!about(s.TTL(fence), ttl+protocol.FloorLifetime) {
			t.Errorf("the fence holds %q for %v, want %d", got, s.TTL(fence), token)
		}
		grant, err := l.Acquire(t.Context(), protocol.Request{ID: "b", TTL: ttl})
		if err != nil || grant.Granted || !about(grant.Remaining, ttl) {
			t.Errorf("acquire of a lock that is held: %+v, %v", grant, err)
		}
		s.Do("SET", key, "for ever")
		grant, err = l.Acquire(t.Context(), protocol.Request{ID: "b", TTL: ttl})
		if err != nil || grant.Granted || grant.Remaining >= 0 {
			t.Errorf("acquire of a lock that never expires: %+v, %v", grant, err)
		}
	})
}

func TestTokenIsTheServersTime(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		before := time.Now().UnixMicro()
		token := acquire(t, l, "a")
		if after := time.Now().UnixMicro(); token < before || token > after {
			t.Errorf("the token is %d, want it between %d and %d", token, before, after)
		}
	})
}

// Promise: idempotence. Each script may run twice, and a late request takes
// nothing back.
func TestPromiseIdempotence(t *testing.T) {
	for name, test := range map[string]func(*testing.T, *redistest.Server){
		"acquire": acquireTwice, "renew": renewTwice, "release": releaseTwice,
	} {
		t.Run(name, func(t *testing.T) { redistest.Each(t, test) })
	}
}

func acquireTwice(t *testing.T, s *redistest.Server) {
	l := newLock(t, s.Client())
	first := acquire(t, l, "a")
	s.Do("PEXPIRE", key, 1000)
	if again := acquire(t, l, "a"); again <= first {
		t.Errorf("granted again with token %d after %d", again, first)
	}
	if !about(s.TTL(key), ttl) || s.TTL(key) < 2*time.Second {
		t.Errorf("granted again, the lock lives for %v", s.TTL(key))
	}
}

func renewTwice(t *testing.T, s *redistest.Server) {
	l := newLock(t, s.Client())
	acquire(t, l, "a")
	s.Do("PEXPIRE", key, time.Hour.Milliseconds())
	late := acquire(t, l, "a")
	for what, err := range map[string]error{
		"renew":  renew(t, l, "a", late, ttl),
		"extend": l.Extend(t.Context(), "a", ttl),
	} {
		if err != nil {
			t.Errorf("%s: %v", what, err)
		}
	}
	if !about(s.TTL(key), time.Hour) {
		t.Errorf("a late request shortened the lease to %v", s.TTL(key))
	}

	for range 2 {
		if err := renew(t, l, "a", late, 2*time.Hour); err != nil {
			t.Errorf("renew: %v", err)
		}
		if err := l.Extend(t.Context(), "a", 3*time.Hour); err != nil {
			t.Errorf("extend: %v", err)
		}
	}
	if !about(s.TTL(key), 3*time.Hour) || !about(s.TTL(fence), 3*time.Hour+protocol.FloorLifetime) {
		t.Errorf("the lock lives for %v and its fence for %v", s.TTL(key), s.TTL(fence))
	}
}

func releaseTwice(t *testing.T, s *redistest.Server) {
	l := newLock(t, s.Client())
	acquire(t, l, "a")
	if err := release(t, l, "a"); err != nil {
		t.Errorf("release: %v", err)
	}
	acquire(t, l, "b")
	if err := release(t, l, "a"); !errors.Is(err, protocol.ErrNotHeld) {
		t.Errorf("release again: %v", err)
	}
	if s.Get(key) != "b" {
		t.Errorf("releasing again left %q under the lock", s.Get(key))
	}
}

func TestNothingIsRevived(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		token := acquire(t, l, "a")
		operations := map[string]func() error{
			"renew":   func() error { return renew(t, l, "a", token, ttl) },
			"extend":  func() error { return l.Extend(t.Context(), "a", ttl) },
			"release": func() error { return release(t, l, "a") },
		}
		states := map[string]func(){
			"free":            func() { s.Do("DEL", key) },
			"another's":       func() { s.Do("SET", key, "b") },
			"of another type": func() { s.Do("DEL", key); s.Do("RPUSH", key, "a") },
		}
		for state, set := range states {
			for name, operation := range operations {
				set()
				before := s.Do("TYPE", key)
				if err := operation(); !errors.Is(err, protocol.ErrNotHeld) {
					t.Errorf("%s of a lock that is %s: %v", name, state, err)
				}
				if after := s.Do("TYPE", key); after != before || s.TTL(key) > 0 {
					t.Errorf("%s of a lock that is %s: it was %v, and is %v", name, state, before, after)
				}
			}
		}
	})
}

func TestExtendKnowsPlainLocks(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		const short = ttl / 2
		s.Do("SET", key, "plain", "PX", short.Milliseconds())
		l := newLock(t, s.Client())
		if err := l.Extend(t.Context(), "plain", ttl); err != nil || s.TTL(key) <= short {
			t.Errorf("extend: %v, the lock lives for %v", err, s.TTL(key))
		}
		if len(s.Keys()) != 1 {
			t.Errorf("extend made keys: %q", s.Keys())
		}
	})
}

// Promise: tokens rise, however the last lease ended, and whatever happened to
// the server's scripts.
func TestPromiseTokensRise(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		ends := map[string]func(id string){
			"release": func(id string) {
				if err := release(t, l, id); err != nil {
					t.Error(err)
				}
			},
			"expiry":       func(string) { s.Expire(key) },
			"deletion":     func(string) { s.Do("DEL", key) },
			"SCRIPT FLUSH": func(string) { s.Do("DEL", key); s.Do("SCRIPT", "FLUSH") },
			"overwriting":  func(string) { s.Do("SET", key, "plain"); s.Do("DEL", key) },
			"loss of the fence while held": func(id string) {
				token, _ := strconv.ParseInt(s.Get(fence), 10, 64)
				s.Do("DEL", fence)
				if err := renew(t, l, id, token, ttl); err != nil {
					t.Error(err)
				}
				s.Do("DEL", key)
			},
		}
		var last int64
		for name, end := range ends {
			// by how much the clock was ahead at that time
			for _, ahead := range []time.Duration{0, time.Minute} {
				acquire(t, l, name)
				last = time.Now().Add(ahead).UnixMicro()
				s.Do("SET", fence, last, "PX", protocol.FloorLifetime.Milliseconds())
				end(name)
				if next := acquire(t, l, "next"); next <= last {
					t.Errorf("after %s the token is %d, not above %d", name, next, last)
				}
				s.Do("DEL", key)
			}
		}
	})
}

// The fence stays until the server's clock is past its value by the floor
// lifetime. A step back of the clock does not shorten that.
func TestFenceOutlivesAStepBack(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		last := time.Now().Add(time.Hour).UnixMicro()
		s.Do("SET", fence, last, "PX", 60000)
		if token := acquire(t, newLock(t, s.Client()), "a"); token != last+1 {
			t.Errorf("the token is %d, want %d", token, last+1)
		}
		if s.Get(fence) != strconv.FormatInt(last+1, 10) ||
			!about(s.TTL(fence), time.Hour+ttl+protocol.FloorLifetime) {
			t.Errorf("the fence holds %s for %v", s.Get(fence), s.TTL(fence))
		}
	})
}

// The fence outlives a renewed lease by the floor lifetime.
func TestFenceOutlivesARenewedLease(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		token := acquire(t, l, "a")
		for name, renew := range map[string]func() error{
			"renew":  func() error { return renew(t, l, "a", token, ttl) },
			"extend": func() error { return l.Extend(t.Context(), "a", ttl) },
		} {
			s.Do("PEXPIRE", fence, 1000) // as after a hold of almost 2 minutes
			if err := renew(); err != nil {
				t.Fatal(err)
			}
			if left := s.TTL(fence); !about(left, ttl+protocol.FloorLifetime) {
				t.Errorf("after %s the fence lives for %v", name, left)
			}
			if s.Get(fence) != strconv.FormatInt(token, 10) {
				t.Errorf("after %s the fence is %s, want %d", name, s.Get(fence), token)
			}
		}
	})
}

// go-redis sends a request again if its reply is lost. So does Release: then
// "not held" counts as success.
func TestLostReplies(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Line)
		l := newLock(t, line.Client(s))
		warm(t, l)

		line.BreakFirst(2, redistest.Cut)
		first := acquire(t, l, "a")
		line.BreakFirst(2, redistest.Cut)
		if err := renew(t, l, "a", first, ttl); err != nil {
			t.Errorf("renew: %v", err)
		}
		line.BreakFirst(2, redistest.Cut)
		if err := release(t, l, "a"); err != nil {
			t.Errorf("release: %v", err)
		}
		if s.Get(key) != "" {
			t.Errorf("the lock holds %q", s.Get(key))
		}

		line.BreakFirst(100, redistest.Cut)
		if err := l.NewRelease("a", 0).Try(t.Context()); err == nil ||
			errors.Is(err, protocol.ErrNotHeld) {
			t.Errorf("release without any reply: %v, want an error that is not ErrNotHeld", err)
		}
	})
}

// A release is sent again after another ID has acquired the lock. It leaves the
// newer lease alone.
func TestLostReplyOfReleaseAndASuccessor(t *testing.T) {
	for _, lost := range []redistest.Fault{redistest.Cut, redistest.Disowned} {
		redistest.Each(t, func(t *testing.T, s *redistest.Server) {
			line := new(redistest.Line)
			l, other := newLock(t, line.Client(s)), newLock(t, s.Client())
			warm(t, l)
			acquire(t, l, "a")
			requests := 0
			line.Break(func(n int) redistest.Fault {
				requests = n
				switch n {
				case 1:
					return lost
				case 2: // the first request was carried out
					acquire(t, other, "b")
				}
				return redistest.None
			})
			if err := release(t, l, "a"); err != nil || requests != 2 {
				t.Errorf("release: %v after %d requests", err, requests)
			}
			if s.Get(key) != "b" {
				t.Errorf("the lock holds %q, want the successor's ID", s.Get(key))
			}
		})
	}
}

// warm loads the scripts, so that each operation is one request.
func warm(t *testing.T, l *protocol.Lock) {
	t.Helper()
	token := acquire(t, l, "warm")
	for _, err := range []error{
		renew(t, l, "warm", token, ttl), l.Extend(t.Context(), "warm", ttl), release(t, l, "warm"),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// answers has the kinds of errors, and for each what servers answer.
var answers = map[protocol.Kind][]string{
	protocol.Final: {
		"NOAUTH Authentication required.",
		"WRONGPASS invalid username-password pair or user is disabled.",
		"NOPERM this user has no permissions to run the 'evalsha' command",
		"ERR Error running script: NOPERM this user has no permissions",
		"ERR The user executing the script can't run this command or access",
		"ERR ACL failure in script: User a has no permissions to run the 'set' command",
		"WRONGTYPE Operation against a key holding the wrong kind of value",
		"ERR Error running script (call to f_0): @user_script:1: WRONGTYPE Op",
		"CROSSSLOT Keys in request don't hash to the same slot",
		"ERR unknown command 'evalsha', with args beginning with:",
		"ERR Unknown Redis command called from script script: f_0, on @user_script:1.",
		"ERR Unknown command called from script script: f_0, on @user_script:1.",
		"DENIED Redis is running in protected mode",
		"ERR Could not find scripting engine 'lua'", // Valkey 9.1 without its module
	},
	protocol.Passing: {
		"LOADING Redis is loading the dataset in memory",
		"READONLY You can't write against a read only replica.",
		"MASTERDOWN Link with MASTER is down",
		"CLUSTERDOWN The cluster is down",
		"TRYAGAIN Multiple keys request during rehashing of slot",
		"BUSY Redis is busy running a script.",
		"OOM command not allowed when used memory > 'maxmemory'.",
		"MISCONF Redis is configured to save RDB snapshots",
		"NOREPLICAS Not enough good replicas to write.",
		"ERR max number of clients reached",
		"ERR Error running script (call to f_0): @user_script:1: OOM command not al",
		"ERR The cluster is down",
		"ERR Hash slot not served",
		"ERR Script attempted to access a slot not served script: f_0",
		"ERR Script attempted to execute a write command while the cluster is down and readonly",
		"ERR Unable to execute command 'set' in script because undeclared keys were accessed during rehashing of the slot",
		"ERR Script attempted to access a non local key in a cluster node script: f_0",
		"ERR Can not execute the command on a stale replica script: f_0",
	},
	protocol.Strange: {"ERR something that nobody has heard of", "ERR unknown horrors"},
}

// ofProxies has what proxies answer that have lost their server.
var ofProxies = []string{
	"upstream failure", "no upstream host", "upstream protocol error", "ERR Connection refused",
	"ERR Connection timed out", "ERR unknown", "ERR server connection close",
	"ERR handle response, backend conn reset",
}

// A server's answer decides whether waiting helps. The code may stand anywhere
// in its text, or be missing. The answer of a proxy that has lost its server says
// nothing of the request.
func TestKindOfAnswers(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.MaxRetries = -1 })
		warm(t, newLock(t, client))
		check := func(text string, want protocol.Kind, answered bool) {
			l := newLock(t, client)
			s.Line.SetError(text)
			_, err := l.Acquire(t.Context(), protocol.Request{ID: "a", TTL: ttl})
			s.Line.SetError("")
			if err == nil || protocol.KindOf(err) != want || send.Answered(err) != answered {
				t.Errorf("%v: Kind %d, answered: %v", err, protocol.KindOf(err), send.Answered(err))
				return
			}
			said := l.Explain("lock", err).Error()
			if !strings.HasPrefix(said, `warlock: lock "invoice:42": `+text) ||
				(want == protocol.Final) != strings.HasSuffix(said, ")") {
				t.Errorf("explained as %q", said)
			}
		}
		for kind, texts := range answers {
			for _, text := range texts {
				check(text, kind, true)
			}
		}
		for _, text := range ofProxies {
			check(text, protocol.Passing, false)
		}
	})
}

// A server that has served a client refuses it: waiting helps, for as long as what is
// refused was served before.
func TestRefusalAfterService(t *testing.T) {
	const waits, fails = protocol.Passing, protocol.Final
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.MaxRetries = -1 })
		accepted := new(protocol.Rights)
		served, other, stranger := newLock(t, client), newLock(t, client), newLock(t, client)
		served.Accepted(accepted)
		other.Accepted(accepted)
		warm(t, served)
		for text, kinds := range map[string][]protocol.Kind{
			"NOAUTH Authentication required.":                        {waits, waits, fails},
			"WRONGPASS invalid username-password pair":               {waits, waits, fails},
			"NOPERM this user has no permissions to run 'evalsha'":   {waits, waits, fails},
			"ERR ACL failure in script: no permissions to run 'set'": {waits, waits, fails},
			"NOPERM No permissions to access a key":                  {waits, fails, fails},
			"WRONGTYPE Operation against a key":                      {fails, fails, fails},
		} {
			s.Line.SetError(text)
			for i, l := range []*protocol.Lock{served, other, stranger} {
				_, err := l.Acquire(t.Context(), protocol.Request{ID: "a", TTL: ttl})
				if err == nil || protocol.KindOf(err) != kinds[i] {
					t.Errorf("lock %d: %v: Kind %d, want %d", i, err, protocol.KindOf(err), kinds[i])
				}
			}
			s.Line.SetError("")
		}
	})
}

func TestClosedClientIsPermanent(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		l := newLock(t, client)
		if err := client.Close(); err != nil {
			t.Fatal(err)
		}
		_, err := l.Acquire(t.Context(), protocol.Request{ID: "a", TTL: ttl})
		if !protocol.Permanent(err) || !errors.Is(l.Explain("lock", err), redis.ErrClosed) {
			t.Errorf("acquire with a closed client: %v", err)
		}
	})
}

func TestUnreachableServerIsNotPermanent(t *testing.T) {
	t.Parallel() // it mostly waits
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		s.Kill()
		_, err := l.Acquire(t.Context(), protocol.Request{ID: "a", TTL: ttl})
		if err == nil || protocol.Permanent(err) || send.Answered(err) {
			t.Errorf("acquire without a server: %v", err)
		}
	})
}
