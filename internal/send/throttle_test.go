package send_test

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
)

// The result of a dial outlives the bubble that made it, so it must not have a channel.
func TestUnreachableInTwoBubbles(t *testing.T) {
	client := redis.NewClient(&redis.Options{
		Dialer: func(context.Context, string, string) (net.Conn, error) {
			return nil, syscall.ECONNREFUSED
		},
	})
	defer client.Close()
	direct := send.Direct(client)
	for range 2 {
		synctest.Test(t, func(t *testing.T) {
			if err := direct.Unreachable("k"); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("got %v", err)
			}
		})
	}
}
