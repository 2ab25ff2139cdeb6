package lock

import (
	"io"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
)

func TestMain(m *testing.M) {
	logging.Disable() // go-redis would log the deliberate failures
	slog.SetDefault(slog.New(slog.NewTextHandler(io.Discard, nil)))
	os.Exit(m.Run())
}

// newLock returns a Lock on "invoice:42".
func newLock(client redis.UniversalClient, ttl time.Duration, s Settings) *Lock {
	return New(client, "invoice:42", ttl, &Options{Settings: s, Clock: RealClock})
}
