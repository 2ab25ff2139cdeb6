package contract_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// failsPermanently checks that each kind of lock fails at once with an error
// that contains the key and each string in want, and that Lock panics with it.
func failsPermanently(
	t *testing.T, s *redistest.Server, option func(*redis.Options), want ...string,
) {
	t.Helper()
	want = append(want, "warlock: ", `"invoice:42"`)
	for _, newLocker := range locktest.Lockers {
		f := func() locktest.Locker { return newLocker(s.Client(failFast, option), locktest.LongTTL) }
		for _, call := range []contextCall{f().LockContext, tryLockErr(f().TryLockContext)} {
			err := returnsAfter(t.Context(), t, 0, call)
			mustNotMatch(t, err, warlock.ErrUnavailable)
			locktest.Contains(t, err.Error(), want...)
		}
		locktest.Contains(t, locktest.PanicText(f().Lock), want...)
	}
}

func TestDBOutOfRange(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		failsPermanently(t, s, func(o *redis.Options) { o.DB = 99 }, "a DB that exists on the server")
	})
}

func TestProxyThatRefusesScripts(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetError("ERR bad lua script for redis cluster, all the keys that the script uses " +
			"should be passed using the KEYS array")
		failsPermanently(t, s, failFast, "proxy")
	})
}

// An unrecognized error reply is logged at once and retried. After 3 s it is permanent.
func TestUnknownErrorReply(t *testing.T) {
	const text, limit = "ERR no such word", 3 * time.Second
	for _, lasts := range []time.Duration{limit - 1, time.Hour} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			log := new(redistest.Log)
			m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithLogger(log.Logger()))
			locktest.LockOnce(t, m)
			s.Link.SetError(text)
			done := goCall(t.Context(), m.LockContext)
			s.WaitIdle()
			locktest.Contains(t, log.String(), text, "retrying")
			time.Sleep(limit - 1)
			s.WaitIdle()
			if len(done) > 0 {
				t.Fatalf("LockContext returned early: %v", <-done)
			}
			if lasts < limit {
				s.Link.SetError("")
				succeedsBy(t, maxPoll, done)
				return
			}
			err := locktest.WaitWithin(t, maxPoll, done, "LockContext fails")
			locktest.Contains(t, fmt.Sprint(err), text)
		})
	}
}

// A permanent error ends a writer's wait even while its process has readers.
func TestPermanentErrorWithLocalReaders(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, locktest.LongTTL)
		rw.RLock()
		s.Do("SET", locktest.Queue, "data")
		locktest.Contains(t, fmt.Sprint(returnsAfter(t.Context(), t, 0, rw.LockContext)), "WRONGTYPE")
	})
}

// When a connection or a hook fails a whole pipeline, each call in it reports that error.
func TestPipelineError(t *testing.T) {
	errRefused := errors.New("refused by a hook")
	refuse := redistest.Hook{
		Process: func(context.Context, redis.Cmder, redis.ProcessHook) error { return errRefused },
		Pipeline: func(context.Context, []redis.Cmder, redis.ProcessPipelineHook) error {
			return errRefused
		},
	}
	for want, begin := range map[string]func(*redistest.Server, *redis.Client){
		"WRONGPASS": func(s *redistest.Server, _ *redis.Client) {
			s.Link.SetError("WRONGPASS invalid username-password pair")
		},
		errRefused.Error(): func(_ *redistest.Server, client *redis.Client) { client.AddHook(refuse) },
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := s.Client(failFast, asBilling)
			begin(s, client)
			for _, call := range []func(context.Context) error{
				warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithReplicas(1)).LockContext,
				lockAllCall(warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL), "a", "b", "c"),
			} {
				locktest.Contains(t, fmt.Sprint(call(deadlineIn(t, time.Second))), want)
			}
		})
	}
}

// An unusable key or ID is ErrBadKey, whether a call returns it or panics with it.
func TestBadKeysAreErrBadKey(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		panicked := func(f func()) (err error) {
			defer func() { err, _ = recover().(error) }()
			f()
			return nil
		}
		k := warlock.NewKeyed(client, "invoice:", locktest.LongTTL)
		for name, err := range map[string]error{
			"NewMutex":   panicked(func() { warlock.NewMutex(client, "", locktest.LongTTL) }),
			"NewRWMutex": panicked(func() { warlock.NewRWMutex(client, "a{}", locktest.LongTTL) }),
			"NewKeyed":   panicked(func() { warlock.NewKeyed(client, "", locktest.LongTTL) }),
			"a quorum's key": panicked(func() {
				warlock.NewMutex(client, "warlock:quorum:memory", locktest.LongTTL)
			}),
			"Lock":           panicked(func() { k.Lock("") }),
			"TryLock":        panicked(func() { k.TryLock("{}") }),
			"Unlock":         panicked(func() { k.Unlock("") }),
			"LockContext":    k.LockContext(t.Context(), ""),
			"RLockContext":   k.RLockContext(t.Context(), strings.Repeat("x", 1<<17)),
			"UnlockContext":  k.UnlockContext(t.Context(), ""),
			"Release":        warlock.Release(t.Context(), client, "", "id"),
			"Extend":         warlock.Extend(t.Context(), client, "a{}", "id", locktest.LongTTL),
			"LockAll":        func() error { _, err := k.LockAll(t.Context(), "1", ""); return err }(),
			"TryLockContext": func() error { _, err := k.TryLockContext(t.Context(), ""); return err }(),
		} {
			if !errors.Is(err, warlock.ErrBadKey) {
				t.Errorf("%s: %v is not ErrBadKey", name, err)
			}
		}
	})
}

// Clients that switch servers in an outage are rejected: they could grant a lock twice.
func TestServerSwitchingClientsAreRejected(t *testing.T) {
	ring := redis.NewRing(new(redis.RingOptions))
	defer ring.Close()
	for client, want := range map[redis.UniversalClient][]string{
		ring:                                {"redis.Ring", "another shard"},
		new(redis.MultiDBClient):            {"redis.MultiDBClient", "another database"},
		wrap(ring):                          {"redis.Ring", "another shard"},
		new(wrap(new(redis.MultiDBClient))): {"redis.MultiDBClient", "another database"},
	} {
		want = append(want, "invoice:", "ClusterClient")
		for name, message := range map[string]string{
			"NewMutex": locktest.PanicText(func() {
				warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
			}),
			"NewRWMutex": locktest.PanicText(func() {
				warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL)
			}),
			"NewKeyed": locktest.PanicText(func() {
				warlock.NewKeyed(client, "invoice:", locktest.LongTTL)
			}),
			"Release": fmt.Sprint(warlock.Release(t.Context(), client, locktest.Key, "id")),
			"Extend": fmt.Sprint(warlock.Extend(t.Context(), client, locktest.Key, "id",
				locktest.LongTTL)),
		} {
			t.Run(want[0]+" "+name, func(t *testing.T) { locktest.Contains(t, message, want...) })
		}
	}
}
