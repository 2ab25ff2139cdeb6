package locktest

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Hooks are the user's own code. The library calls them from the goroutine of
// its caller, and from goroutines of its own: for renewals, for batches, and
// for what is released in the background. A panic there must not end the
// process.

// ErrOfHook is what the hooks of these tests panic with.
var ErrOfHook = errors.New("a hook is broken")

// A BrokenHook calls before ahead of each request, after behind it, and dials
// ahead of each connection. They are nil while the hook is whole.
type BrokenHook struct {
	Before, after atomic.Pointer[func()]
	Dials         atomic.Pointer[func()]

	first   sync.Once
	Batched chan struct{} // closed by the first batch; nil: nobody waits for it
}

// Mend makes the hook whole.
func (h *BrokenHook) Mend() {
	h.Before.Store(nil)
	h.after.Store(nil)
	h.Dials.Store(nil)
}

func runHook(f *atomic.Pointer[func()]) {
	if f := f.Load(); f != nil {
		(*f)()
	}
}

// Hook returns h as a client takes it.
func (h *BrokenHook) Hook() redistest.Hook {
	return redistest.Hook{
		Dial: func(next redis.DialHook) redis.DialHook {
			return func(ctx context.Context, network, addr string) (net.Conn, error) {
				runHook(&h.Dials)
				return next(ctx, network, addr)
			}
		},
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if !redistest.IsScript(cmd) {
				return next(ctx, cmd)
			}
			runHook(&h.Before)
			defer runHook(&h.after)
			return next(ctx, cmd)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			if cmds[0].Name() == "hello" || cmds[0].Name() == "client" {
				return next(ctx, cmds) // the handshake of a connection
			}
			if h.Batched != nil {
				h.first.Do(func() { close(h.Batched) })
			}
			runHook(&h.Before)
			defer runHook(&h.after)
			return next(ctx, cmds)
		},
	}
}

// ValueOf returns what f panics with, and nil if it does not.
func ValueOf(f func()) (v any) {
	defer func() { v = recover() }()
	f()
	return nil
}

// HookedCalls has the calls that ask Redis. Those that unlock or extend are
// made while f is held.
var HookedCalls = map[string]struct {
	Held bool
	Call func(t *testing.T, f Face)
}{
	"Lock":        {false, func(_ *testing.T, f Face) { f.Lock() }},
	"LockContext": {false, func(t *testing.T, f Face) { _ = f.LockContext(context.WithoutCancel(t.Context())) }},
	"LockContext with a deadline": {false, func(t *testing.T, f Face) {
		_ = f.LockContext(Within(t))
	}},
	"TryLock":        {false, func(_ *testing.T, f Face) { f.TryLock() }},
	"TryLockContext": {false, func(t *testing.T, f Face) { _, _ = f.TryLockContext(t.Context()) }},
	"Unlock":         {true, func(_ *testing.T, f Face) { f.Unlock() }},
	"UnlockContext":  {true, func(t *testing.T, f Face) { _ = f.UnlockContext(Within(t)) }},
	"Extend":         {true, func(t *testing.T, f Face) { _ = f.Lease().Extend(t.Context(), 2*Long) }},
}

// HookTimes has the times at which a hook breaks a request: before it is sent,
// and after it was carried out.
var HookTimes = map[string]func(h *BrokenHook) *atomic.Pointer[func()]{
	"before": func(h *BrokenHook) *atomic.Pointer[func()] { return &h.Before },
	"after":  func(h *BrokenHook) *atomic.Pointer[func()] { return &h.after },
}
