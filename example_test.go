package warlock_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

func Example() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	mu := warlock.NewMutex(client, "lock:report", 10*time.Second)

	mu.Lock()
	fmt.Println("only this process is writing the report")
	mu.Unlock()
	// Output: only this process is writing the report
}

func ExampleDo() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()

	err = warlock.Do(context.Background(), client, "lock:invoice:42", 10*time.Second,
		func(ctx context.Context) error { // ctx is also canceled if the lease is lost
			fmt.Println("held:", server.Exists("lock:invoice:42"))
			return nil
		})
	fmt.Println("error:", err)
	// Output:
	// held: true
	// error: <nil>
}

func ExampleAcquire() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	ctx := context.Background()

	lock, err := warlock.Acquire(ctx, client, "lock:invoice:42", 10*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)

	// lock.Context() is canceled if the lease is lost, but not when ctx is done.
	fmt.Println("held:", lock.Context().Err() == nil)
	// Output: held: true
}

// This example sends at most one reminder per hour. The lock is never released,
// so it needs WithoutRenewal in order to expire.
func ExampleTryAcquire() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	ctx := context.Background()

	for range 2 {
		_, err := warlock.TryAcquire(ctx, client, "lock:reminder:alice", time.Hour,
			warlock.WithoutRenewal())
		switch {
		case err == nil:
			fmt.Println("send the reminder")
		case errors.Is(err, warlock.ErrNotAcquired):
			fmt.Println("sent within the last hour")
		default:
			log.Fatal(err)
		}
	}
	// Output:
	// send the reminder
	// sent within the last hour
}

// Each tenant may run two exports at a time.
func ExampleWithLimit() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	ctx := context.Background()

	for _, tenant := range []string{"acme", "acme", "acme", "globex"} {
		lock, err := warlock.TryAcquire(ctx, client, "lock:exports:"+tenant, 10*time.Second,
			warlock.WithLimit(2))
		switch {
		case err == nil:
			defer lock.Release(ctx) // when the export ends
			fmt.Println(tenant, "exports")
		case errors.Is(err, warlock.ErrNotAcquired):
			fmt.Println(tenant, "has too many exports")
		default:
			log.Fatal(err)
		}
	}
	// Output:
	// acme exports
	// acme exports
	// acme has too many exports
	// globex exports
}

func ExampleKeyed() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	invoices := warlock.NewKeyed(client, "lock:invoice:", 10*time.Second)

	invoices.Lock("42")
	fmt.Println("42 can be locked again:", invoices.TryLock("42"))
	fmt.Println("43 can be locked:", invoices.TryLock("43"))
	invoices.Unlock("43")
	invoices.Unlock("42")
	fmt.Println("in use:", invoices.Len())
	// Output:
	// 42 can be locked again: false
	// 43 can be locked: true
	// in use: 0
}

func ExampleSemaphore() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	imports := warlock.NewSemaphore(client, "lock:imports", 2, 10*time.Second)

	fmt.Println(imports.TryAcquire(), imports.TryAcquire(), imports.TryAcquire())
	imports.Release()
	fmt.Println(imports.TryAcquire())
	imports.Release()
	imports.Release()
	// Output:
	// true true false
	// true
}

// Two transfers in opposite directions do not deadlock.
func ExampleKeyed_LockAll() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	accounts := warlock.NewKeyed(client, "lock:account:", 10*time.Second)
	balance := map[string]int{"alice": 100, "bob": 100}
	transfer := func(from, to string, amount int) error {
		unlock, err := accounts.LockAll(context.Background(), from, to)
		if err != nil {
			return err
		}
		defer unlock()
		balance[from] -= amount
		balance[to] += amount
		return nil
	}

	reverse := make(chan error)
	go func() { reverse <- transfer("bob", "alice", 10) }()
	fmt.Println(transfer("alice", "bob", 30), <-reverse)
	fmt.Println(balance["alice"], balance["bob"])
	// Output:
	// <nil> <nil>
	// 80 120
}

func ExampleMutex_Do() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	mu := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second)

	err = mu.Do(context.Background(), func(ctx context.Context) error {
		// Pass ctx to the work: it is canceled if the lease is lost.
		fmt.Println("locked:", mu.Lease() != nil)
		return ctx.Err()
	})
	fmt.Println("error:", err)
	// Output:
	// locked: true
	// error: <nil>
}

// A shutdown ends the wait for the next order, but not the work on this one.
func ExampleWhileHeld() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	orders := warlock.NewKeyed(client, "lock:order:", 10*time.Second)
	ctx, shutDown := context.WithCancel(context.Background()) // or signal.NotifyContext
	defer shutDown()

	for _, id := range []string{"1", "2"} {
		err := orders.Do(ctx, id, func(ctx context.Context) error {
			ctx = warlock.WhileHeld(ctx)
			shutDown() // the signal arrives in the middle of the work
			return client.Set(ctx, "order:"+id, "shipped", 0).Err()
		})
		fmt.Println("order", id, "error:", err)
	}
	// Output:
	// order 1 error: <nil>
	// order 2 error: warlock: lock "lock:order:2": context canceled
}

// A request tries both accounts once, while a worker would wait as long as it takes.
func ExampleKeyed_WithMaxWait() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	accounts := warlock.NewKeyed(client, "lock:account:", 10*time.Second)
	transfer := func(context.Context) error { return nil }

	accounts.Lock("bob") // a worker
	defer accounts.Unlock("bob")

	err = accounts.WithMaxWait(0).DoAll(context.Background(), []string{"alice", "bob"}, transfer)
	fmt.Println("busy:", errors.Is(err, warlock.ErrNotAcquired))
	// Output: busy: true
}

func ExampleMutex_WithMaxWait() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	mu := warlock.NewMutex(client, "lock:report", 10*time.Second)

	mu.Lock() // another goroutine
	defer mu.Unlock()

	err = mu.WithMaxWait(250 * time.Millisecond).LockContext(context.Background())
	fmt.Println("busy:", errors.Is(err, warlock.ErrNotAcquired))
	// Output: busy: true
}

// The error says whether the lock is busy or Redis is down.
func ExampleMutex_LockContext() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	other := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second) // another process
	other.Lock()
	defer other.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), time.Second/2)
	defer cancel()
	mu := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second)
	switch err := mu.LockContext(ctx); {
	case err == nil:
		defer mu.Unlock()
		fmt.Println("locked")
	case errors.Is(err, warlock.ErrUnavailable):
		fmt.Println("Redis is unavailable")
	case errors.Is(err, context.DeadlineExceeded):
		fmt.Println("timed out: the lock is busy")
	}
	// Output: timed out: the lock is busy
}

func ExampleMutex_TryLockContext() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	a := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second)
	b := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second) // another process

	ok, err := a.TryLockContext(context.Background())
	fmt.Println(ok, err)
	ok, err = b.TryLockContext(context.Background())
	fmt.Println(ok, err)
	// Output:
	// true <nil>
	// false <nil>
}

// By comparing fencing tokens, the storage rejects a write from a holder that
// was paused until its lease expired.
func ExampleLease_Fence() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	type invoice struct {
		total int
		fence int64
	}
	var stored invoice
	write := func(total int, fence int64) bool {
		if fence < stored.fence {
			return false
		}
		stored = invoice{total, fence}
		return true
	}

	ctx := context.Background()
	paused := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second)
	paused.Lock()
	fence := paused.Lease().Fence()
	if err := client.Del(ctx, "lock:invoice:42").Err(); err != nil { // simulate expiry
		log.Fatal(err)
	}

	next := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second)
	next.Lock()
	defer next.Unlock()
	fmt.Println("the next holder writes:", write(200, next.Lease().Fence()))
	fmt.Println("the paused holder writes:", write(100, fence))
	fmt.Println(paused.UnlockContext(ctx))
	// Output:
	// the next holder writes: true
	// the paused holder writes: false
	// warlock: lease lost: Redis no longer has it, as after a release by ID, deletion, eviction, restart or failover (unlock "lock:invoice:42")
}

func ExampleWithRetry() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	other := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second, // another process
		warlock.WithOwner("web-2/4711"))
	other.Lock()
	defer other.Unlock()

	mu := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second,
		warlock.WithRetry(3, 5*time.Millisecond))
	err = mu.LockContext(context.Background())
	fmt.Println(errors.Is(err, warlock.ErrNotAcquired))
	if busy, ok := errors.AsType[*warlock.BusyError](err); ok {
		fmt.Println(busy.Key, "is held by", busy.Owner)
	}
	// Output:
	// true
	// lock:invoice:42 is held by web-2/4711
}

// Any process that knows a lease's ID can release the lock.
func ExampleRelease() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	mu := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second)
	mu.Lock()
	id := mu.Lease().ID() // send it along with the job

	fmt.Println(warlock.Release(context.Background(), client, "lock:invoice:42", id))
	fmt.Println(mu.UnlockContext(context.Background()))
	// Output:
	// <nil>
	// warlock: lease lost: Redis no longer has it, as after a release by ID, deletion, eviction, restart or failover (unlock "lock:invoice:42")
}

func ExampleRWMutex() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	prices := warlock.NewRWMutex(client, "lock:prices", 10*time.Second)
	other := warlock.NewRWMutex(client, "lock:prices", 10*time.Second) // another process

	prices.RLock()
	fmt.Println("one process reads")
	fmt.Println("another can read:", other.TryRLock())
	other.RUnlock()
	fmt.Println("another can write:", other.TryLock())
	prices.RUnlock()

	other.Lock()
	fmt.Println("one process writes")
	fmt.Println("another can read:", prices.TryRLock())
	other.Unlock()
	// Output:
	// one process reads
	// another can read: true
	// another can write: false
	// one process writes
	// another can read: false
}

// One of three servers goes down, but the lock is still held.
func ExampleNewQuorumMutex() {
	var servers []*miniredis.Miniredis
	var clients []redis.UniversalClient
	for range 3 {
		server, err := miniredis.Run() // or any independent Redis
		if err != nil {
			log.Fatal(err)
		}
		defer server.Close()
		client := redis.NewClient(&redis.Options{Addr: server.Addr()})
		defer client.Close()
		servers, clients = append(servers, server), append(clients, client)
	}
	mu := warlock.NewQuorumMutex(clients, "lock:invoice:42", 10*time.Second)

	mu.Lock()
	servers[0].Close()
	fmt.Println("held:", mu.Lease().Context().Err() == nil)
	mu.Unlock()
	fmt.Println("locked again:", mu.TryLock())
	mu.Unlock()
	// Output:
	// held: true
	// locked again: true
}

// A long job lets a request go first.
func ExampleLease_Wanted() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	mu := warlock.NewMutex(client, "lock:index", 10*time.Second)

	mu.Lock()
	defer mu.Unlock()

	served := false
	go func() { // a request, in any process
		mu.Lock()
		defer mu.Unlock()
		fmt.Println("request served")
		served = true
	}()

	for !served { // a real job loops until done
		time.Sleep(10 * time.Millisecond) // one batch
		select {
		case <-mu.Lease().Wanted():
			fmt.Println("job yields")
			mu.Unlock()
			mu.Lock() // queues behind the request
		default:
		}
	}
	fmt.Println("job continues")
	// Output:
	// job yields
	// request served
	// job continues
}

// One process leads, and the others wait to take over.
func Example_leaderElection() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	mu := warlock.NewMutex(client, "lock:leader", 10*time.Second)
	ctx, stop := context.WithCancel(context.Background()) // or signal.NotifyContext
	defer stop()

	lead := func(ctx context.Context) error {
		fmt.Println("leading")
		stop()       // simulate a shutdown signal
		<-ctx.Done() // also canceled if the lease is lost
		return ctx.Err()
	}
	for ctx.Err() == nil {
		if err := mu.Do(ctx, lead); err != nil && ctx.Err() == nil {
			log.Print("not leading: ", err)
			time.Sleep(time.Second) // back off
		}
	}
	fmt.Println("another process can lead:", mu.TryLock())
	// Output:
	// leading
	// another process can lead: true
}

// One machine runs a job, even if another starts after it has finished.
func ExampleWithMinHold() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	report := func(context.Context) error { return nil }

	for machine := range 2 {
		mu := warlock.NewMutex(client, "lock:report", 10*time.Second,
			warlock.WithMinHold(50*time.Second)) // the job runs every minute
		ran, err := mu.TryDo(context.Background(), report)
		fmt.Println("machine", machine, "ran:", ran, err)
	}
	// Output:
	// machine 0 ran: true <nil>
	// machine 1 ran: false <nil>
}

// Each account has its own fencing token.
func ExampleKeyed_DoAll() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	accounts := warlock.NewKeyed(client, "lock:account:", 10*time.Second)

	// add stands for an UPDATE that checks the token. Run both in one transaction.
	add := func(account string, amount, fence int64) { fmt.Println(account, amount, fence > 0) }

	ids := []string{"bob", "alice"} // locks lock:account:bob and lock:account:alice
	err = accounts.DoAll(context.Background(), ids, func(ctx context.Context) error {
		add("bob", -10, accounts.Lease("bob").Fence())
		add("alice", 10, accounts.Lease("alice").Fence())
		return nil
	})
	fmt.Println("error:", err)
	// Output:
	// bob -10 true
	// alice 10 true
	// error: <nil>
}
