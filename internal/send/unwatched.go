package send

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// A watch costs a goroutine, which makes an uncontended lock about 5% slower. So while Redis
// answers promptly, a command with a short time limit runs on its caller's goroutine, under a
// deadline. If Redis then pauses, go-redis closes the connection, and hooks see an error.
//
// That is why only one command at a time may do this. A client without hooks may have a few, if
// they start within a round trip of each other: the locks then keep that many connections busy.
const maxUnwatched = softLimit

// An unwatchedLimiter admits commands that are not watched. The zero value is ready to use.
type unwatchedLimiter struct {
	inFlight  atomic.Int32
	lastStart atomic.Int64 // in Unix nanoseconds
}

// admit reports whether a command may start at now. If so, the caller must call end.
func (l *unwatchedLimiter) admit(now time.Time, latency time.Duration, hooked bool) bool {
	count := l.inFlight.Add(1)
	busy := time.Duration(now.UnixNano()-l.lastStart.Load()) <= latency
	if count == 1 || count <= maxUnwatched && busy && !hooked {
		l.lastStart.Store(now.UnixNano())
		return true
	}
	l.end()
	return false
}

func (l *unwatchedLimiter) end() { l.inFlight.Add(-1) }

// An unwatchedSend is the outcome of processUnwatched.
type unwatchedSend struct {
	sent   time.Time
	result Result
}

// processUnwatched sends c on this goroutine, if it may.
func (d *direct) processUnwatched(
	ctx context.Context, c *Command, n naming,
) (u unwatchedSend, sent bool) {
	start := time.Now()
	if _, ok := ctx.(*Timeout); !ok {
		if _, hasDeadline := ctx.Deadline(); hasDeadline || c.Useful == 0 {
			return u, false
		}
		ctx = readDeadline{Context: ctx, deadline: start.Add(c.Useful)}
	}
	if !d.HonorsDeadline() {
		return u, false
	}
	hooked := d.hasHooks()
	if !d.unwatched.admit(start, d.lastLatency(), hooked) {
		return u, false
	}
	defer d.unwatched.end()
	client := d.unwatchedClient(hooked)
	if client == nil {
		return u, false
	}
	r := d.processVia(ctx, client, c.key(), c.build(ctx, n))
	if !IsUnanswered(r.Err) {
		d.latency.Store(int64(time.Since(start)))
	}
	return unwatchedSend{sent: start, result: r}, true
}

// unwatchedClient returns a client that honors deadlines, or nil. A clone misses the hooks that are
// added later, so it is reused only for as long as there are none.
func (d *direct) unwatchedClient(hooked bool) *redis.Client {
	if kept := d.hookless.Load(); kept != nil && !hooked && sameLogin(kept, d.single) {
		return kept
	}
	c, err := withDeadlines(d.single)
	if err != nil {
		return nil
	}
	if !hooked {
		d.hookless.Store(c)
	}
	return c
}

// sameLogin reports whether a and b log in alike. A program may rotate its password in Options.
func sameLogin(a, b *redis.Client) bool {
	x, y := a.Options(), b.Options()
	return x.Username == y.Username && x.Password == y.Password
}
