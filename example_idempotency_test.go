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

var errInProgress, errDone = errors.New("in progress"), errors.New("already done")

type service struct {
	client   *redis.Client
	requests *warlock.Keyed
}

func (s service) once(ctx context.Context, id string, work func(context.Context) error) error {
	done := "done:request:" + id
	ran, err := s.requests.TryDo(ctx, id, func(ctx context.Context) error {
		if n, err := s.client.Exists(ctx, done).Result(); err != nil {
			return err
		} else if n > 0 {
			return errDone
		}
		if err := work(ctx); err != nil {
			return err
		}
		// Record the success even if ctx has ended meanwhile.
		return s.client.Set(context.WithoutCancel(ctx), done, 1, 24*time.Hour).Err()
	})
	if !ran && err == nil {
		return errInProgress
	}
	return err
}

// A client may send a request again, and it should take effect once. A lock means "in
// progress", and a second key means "done". That key is read and written under the
// lock, so no duplicate slips in between. "In progress" only means "ask again", because
// the holder may itself be a duplicate.
//
// The work can still run twice: if it fails after taking effect, if the lease is lost,
// or if "done" has expired or was lost in a failover. Where that matters, also record
// the ID in the work's own transaction.
func Example_idempotencyKey() {
	ctx := context.Background()
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	s := service{client, warlock.NewKeyed(client, "lock:request:", 10*time.Second)}
	fail := func(context.Context) error { return errors.New("card declined") }
	succeed := func(ctx context.Context) error {
		fmt.Println("duplicate:", s.once(ctx, "7", fail))
		return nil
	}

	fmt.Println("first:", s.once(ctx, "7", fail))
	fmt.Println("retry:", s.once(ctx, "7", succeed))
	fmt.Println("later:", s.once(ctx, "7", succeed))
	// Output:
	// first: card declined
	// duplicate: in progress
	// retry: <nil>
	// later: already done
}
