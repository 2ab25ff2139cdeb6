package locktest

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// ErrHookPanic is the value that test hooks panic with.
var ErrHookPanic = errors.New("a hook is broken")

// A BrokenHook calls Before and After, if set, around each script request.
type BrokenHook struct {
	Before, After atomic.Pointer[func()]
}

// Reset clears Before and After.
func (h *BrokenHook) Reset() {
	h.Before.Store(nil)
	h.After.Store(nil)
}

// Hook returns h as a client hook.
func (h *BrokenHook) Hook() redistest.Hook {
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if redistest.IsScript(cmd) {
				runHook(&h.Before)
				defer runHook(&h.After)
			}
			return next(ctx, cmd)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			if redistest.IsScript(cmds[0]) {
				runHook(&h.Before)
				defer runHook(&h.After)
			}
			return next(ctx, cmds)
		},
	}
}

func runHook(f *atomic.Pointer[func()]) {
	if f := f.Load(); f != nil {
		(*f)()
	}
}

// PanicValue returns the value that f panics with, or nil.
func PanicValue(f func()) (v any) {
	defer func() { v = recover() }()
	f()
	return nil
}
