package redistest_test

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/bubble"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Every exact timing assertion against a real server depends on this.
func TestServerFollowsTheBubble(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		for range 100 {
			time.Sleep(time.Second + time.Microsecond)
			if got, err := s.Admin.Time(t.Context()).Result(); !got.Equal(time.Now()) {
				t.Fatalf("the server's time is %v (%v), want %v", got, err, time.Now())
			}
		}
		s.Do("CONFIG", "SET", "requirepass", "secret")
		if err := s.Client().Ping(t.Context()).Err(); err == nil {
			t.Error("a client without the password is served")
		}
	})
}

// Key expiry, pub/sub and read timeouts all work in virtual time.
func TestMiniredisInABubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := bubble.Start()
		defer r.Close()
		client := redistest.BubbleClient(r)
		defer client.Close()
		ctx := t.Context()
		if err := client.Set(ctx, "key", "value", time.Minute).Err(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute - time.Millisecond)
		if got := client.Get(ctx, "key").Val(); got != "value" {
			t.Errorf("before expiry, the key has %q", got)
		}
		time.Sleep(time.Millisecond)
		if err := client.Get(ctx, "key").Err(); !errors.Is(err, redis.Nil) {
			t.Errorf("after expiry: %v", err)
		}

		sub := client.Subscribe(ctx, "channel")
		defer sub.Close()
		if _, err := sub.Receive(ctx); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		if _, err := sub.ReceiveTimeout(ctx, time.Second); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("without a message: %v", err)
		}
		if took := time.Since(began); took != time.Second {
			t.Errorf("the read ended after %v, want its timeout", took)
		}
		client.Publish(ctx, "channel", "hello")
		if message, err := sub.ReceiveMessage(ctx); err != nil || message.Payload != "hello" {
			t.Errorf("received %v, %v", message, err)
		}
	})
}
