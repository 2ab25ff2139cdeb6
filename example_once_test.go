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

// runOnce runs job unless another machine has already run it for this tick. Each
// tick has its own key, whose TTL must exceed the clock skew between machines.
func runOnce(ctx context.Context, client *redis.Client, tick time.Time, job func()) error {
	key := "lock:report:" + tick.UTC().Format(time.RFC3339)
	_, err := warlock.TryAcquire(ctx, client, key, time.Minute, warlock.WithoutRenewal())
	switch {
	case errors.Is(err, warlock.ErrNotAcquired):
		return nil
	case err != nil:
		return err
	}
	job() // no Release, so that a late machine still finds the key
	return nil
}

// This example runs a job once per tick across many machines, even if the job
// outlasts the tick. The lock is left to expire: if it were released, a machine
// whose tick comes late would run the job again.
func Example_oncePerTick() {
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()

	tick := time.Now().Truncate(time.Minute)
	for range 5 { // machines
		err := runOnce(context.Background(), client, tick, func() { fmt.Println("the job runs") })
		if err != nil {
			log.Fatal(err)
		}
	}
	// Output: the job runs
}
