package docs_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/redistest"
)

// accessList returns the words of the ACL command of operations.md, and what the
// table below adds to it for some uses.
func accessList(t *testing.T, uses ...string) (words []any) {
	t.Helper()
	page := read(t, "operations.md")
	command := regexp.MustCompile("(?m)^ACL SETUSER .*$").FindString(page)
	if command == "" {
		t.Fatal("operations.md has no ACL command")
	}
	for _, use := range uses {
		row := regexp.MustCompile(`(?m)^\| ` + regexp.QuoteMeta(use) + " \\| `(.*)` \\|$").FindStringSubmatch(page)
		if row == nil {
			t.Fatalf("operations.md does not say what to add for %s", use)
		}
		command += " " + strings.ReplaceAll(row[1], `\|`, "|")
	}
	for word := range strings.FieldsSeq(command) {
		words = append(words, word)
	}
	return words
}

// asBilling lets a client log in as the user of the page.
func asBilling(o *redis.Options) { o.Username, o.Password = "billing", "secret" }

// The page allows the commands that an error asks for, and what wakes waiters.
func TestAccessListHasWhatErrorsAskFor(t *testing.T) {
	s := redistest.Start(t)
	s.Do("ACL", "SETUSER", "billing", "on", ">secret", "-@all")
	mu := warlock.NewMutex(s.Client(asBilling), "invoice:42", time.Minute)
	_, err := mu.TryLockContext(t.Context())
	if err == nil {
		t.Fatal("a user without rights got the lock")
	}
	asked := regexp.MustCompile(`allow the user ([A-Z, and]+) on `).FindStringSubmatch(err.Error())
	if asked == nil {
		t.Fatalf("no commands in %q", err)
	}
	want := []string{"publish", "subscribe", "pubsub|numsub", "select", "client|setname"}
	for _, command := range regexp.MustCompile(`[A-Z]+`).FindAllString(asked[1], -1) {
		want = append(want, strings.ToLower(command))
	}
	var got []string
	for _, rule := range accessList(t) {
		if command, ok := strings.CutPrefix(rule.(string), "+"); ok {
			got = append(got, command)
		}
	}
	slices.Sort(want)
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("operations.md allows\n%q, want\n%q", got, want)
	}
}

// The uses for which the page adds to the access list.
const (
	lists      = "`List`, and `warlock ls`, `top` and `serve`"
	replicates = "`WithReplicas`"
	clusters   = "a `redis.ClusterClient`"
	quorums    = "a quorum"
)

// A user with the access list of the page can do all that a lock does, and the
// library logs nothing.
func TestAccessListSuffices(t *testing.T) {
	silent := warlock.WithLogger(slog.New(slog.NewTextHandler(complaint{t}, nil)))
	t.Run("one server", func(t *testing.T) {
		s := redistest.Start(t)
		s.Do(accessList(t, lists)...)
		doAll(t, func() redis.UniversalClient {
			return s.Client(asBilling, func(o *redis.Options) { o.DB, o.ClientName = 1, "billing" })
		}, silent)
		nothingDenied(t, s)
	})
	t.Run("a cluster", func(t *testing.T) {
		a, b := redistest.StartNode(t), redistest.StartNode(t)
		redistest.Cluster(t, a, b)
		a.Do(accessList(t, lists, clusters)...)
		b.Do(accessList(t, lists, clusters)...)
		doAll(t, func() redis.UniversalClient {
			c := redis.NewClusterClient(&redis.ClusterOptions{
				Addrs: []string{a.Addr, b.Addr}, Username: "billing", Password: "secret",
				ClientName: "billing", RouteByLatency: true,
			})
			t.Cleanup(func() { _ = c.Close() })
			return c
		}, silent)
		nothingDenied(t, a)
		nothingDenied(t, b)
	})
	t.Run("replicas", func(t *testing.T) {
		s := redistest.Start(t, "--repl-diskless-sync-delay", "0")
		redistest.Start(t, append([]string{"--replicaof"}, strings.Split(s.Addr, ":")...)...)
		s.Do(accessList(t, replicates)...)
		mu := warlock.NewMutex(s.Client(asBilling), "invoice:42", time.Minute, warlock.WithReplicas(1))
		redistest.Eventually(t, func() bool {
			err := mu.LockContext(t.Context())
			if !errors.Is(err, warlock.ErrNotDurable) {
				fatalIf(t, err)
			}
			return err == nil
		}, "the replica has the lock")
	})
	t.Run("a quorum", func(t *testing.T) {
		servers := []*redistest.Server{redistest.Start(t), redistest.Start(t), redistest.Start(t)}
		for _, s := range servers {
			s.Do(accessList(t, quorums)...)
		}
		lock := func(opts ...warlock.Option) *warlock.Mutex {
			var clients []redis.UniversalClient
			for _, s := range servers {
				clients = append(clients, s.Client(asBilling))
			}
			return warlock.NewQuorumMutex(clients, "invoice:42", time.Second, opts...)
		}
		// New servers do not vote at once, and the log would say so.
		founder := lock(warlock.WithLogger(slog.New(slog.DiscardHandler)))
		fatalIf(t, founder.Do(t.Context(), func(context.Context) error { return nil }))
		passOn(t, servers[0].Client(asBilling), lock(silent), lock(silent))
	})
}

// nothingDenied fails the test if s has denied a command. go-redis tells each server of
// itself and asks for notices of maintenance, and goes on if that is denied.
func nothingDenied(t *testing.T, s *redistest.Server) {
	t.Helper()
	for _, entry := range s.Do("ACL", "LOG").([]any) {
		denied := fmt.Sprint(entry.(map[any]any)["object"])
		if denied != "client|setinfo" && denied != "client|maint_notifications" {
			t.Errorf("the page does not allow %s", denied)
		}
	}
}

// doAll does what locks can do, as processes with a client each.
func doAll(t *testing.T, client func() redis.UniversalClient, opts ...warlock.Option) {
	t.Helper()
	lock := func(more ...warlock.Option) *warlock.RWMutex {
		return warlock.NewRWMutex(client(), "invoice:42", time.Minute, append(more, opts...)...)
	}
	passOn(t, client(), lock(), lock())
	readBoth(t, client(), lock(), lock())

	keeper := lock(warlock.WithRetention(time.Minute))
	fatalIf(t, keeper.LockContext(t.Context()))
	if ok, err := lock().TryLockContext(t.Context()); ok || err != nil {
		t.Errorf("a try for a lock in use: %v, %v", ok, err)
	}
	fatalIf(t, keeper.UnlockContext(t.Context()))
	short := lock(warlock.WithMinHold(time.Millisecond)) // the idle lock is given back for it
	fatalIf(t, short.Do(t.Context(), func(context.Context) error { return nil }))

	passPermit(t, client(), func() *warlock.Semaphore {
		return warlock.NewSemaphore(client(), "invoice:42", 2, time.Minute, opts...)
	})

	unlock, err := warlock.NewKeyed(client(), "invoice:", time.Minute, opts...).
		LockAll(t.Context(), "1", "2", "3")
	fatalIf(t, err)
	found := 0
	for status, err := range warlock.List(t.Context(), client(), "invoice:*") {
		fatalIf(t, err)
		found += len(status.Holders)
	}
	if found < 3 {
		t.Errorf("List finds %d holders, want 3", found)
	}
	unlock()
}

// A complaint is a log that fails the test at each line.
type complaint struct{ *testing.T }

func (c complaint) Write(line []byte) (int, error) {
	c.Errorf("logged: %s", line)
	return len(line), nil
}

// A locker is a Mutex or an RWMutex.
type locker interface {
	LockContext(ctx context.Context) error
	UnlockContext(ctx context.Context) error
	Lease() *warlock.Lease
}

// passOn lets the lock pass from a holder to a waiter of another process.
func passOn(t *testing.T, client redis.UniversalClient, holder, waiter locker) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), redistest.Patience)
	defer cancel()
	fatalIf(t, holder.LockContext(ctx))
	locked := make(chan error, 1)
	go func() { locked <- waiter.LockContext(ctx) }()
	awaitWaiter(t, client)
	fatalIf(t, holder.Lease().Extend(ctx, time.Minute))
	fatalIf(t, holder.UnlockContext(ctx))
	fatalIf(t, <-locked)
	fatalIf(t, waiter.UnlockContext(ctx))
}

// readBoth lets two processes read together, and one of them write afterwards.
func readBoth(t *testing.T, client redis.UniversalClient, one, other *warlock.RWMutex) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), redistest.Patience)
	defer cancel()
	fatalIf(t, one.RLockContext(ctx))
	fatalIf(t, other.RLockContext(ctx))
	written := make(chan error, 1)
	go func() { written <- one.LockContext(ctx) }()
	awaitWaiter(t, client)
	fatalIf(t, one.RUnlockContext(ctx))
	fatalIf(t, other.RUnlockContext(ctx))
	fatalIf(t, <-written)
	fatalIf(t, one.UnlockContext(ctx))
}

// passPermit has a process take both permits of a semaphore, and another wait for one.
func passPermit(t *testing.T, client redis.UniversalClient, semaphore func() *warlock.Semaphore) {
	t.Helper()
	holder, waiter := semaphore(), semaphore()
	for range 2 {
		fatalIf(t, holder.Acquire(t.Context()))
	}
	acquired := make(chan error, 1)
	go func() { acquired <- waiter.Acquire(t.Context()) }()
	awaitWaiter(t, client)
	fatalIf(t, holder.ReleaseContext(t.Context()))
	fatalIf(t, <-acquired)
	fatalIf(t, holder.ReleaseContext(t.Context()))
	fatalIf(t, waiter.ReleaseContext(t.Context()))
}

// awaitWaiter waits until a process waits for the lock.
func awaitWaiter(t *testing.T, client redis.UniversalClient) {
	t.Helper()
	redistest.Eventually(t, func() bool {
		status, err := warlock.Inspect(t.Context(), client, "invoice:42")
		fatalIf(t, err)
		return len(status.Waiting) == 1
	}, "a process waits")
}
