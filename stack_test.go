//go:build amd64 && !race

package warlock_test

import (
	"context"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/guard"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A service locks on a new goroutine for each request. If the call outgrows the stack that it has
// reserved, the runtime copies all its frames, which costs 8 % more CPU time.
func TestFreeLockFitsItsStack(t *testing.T) {
	info, _ := debug.ReadBuildInfo()
	unoptimized := func(s debug.BuildSetting) bool {
		return s.Key == "-gcflags" && strings.Contains(s.Value, "-N")
	}
	if testing.CoverMode() != "" || slices.ContainsFunc(info.Settings, unoptimized) {
		t.Skip("this build has larger frames")
	}
	k := warlock.NewKeyed(redistest.StartMini(t).Client(), "lock:account:", time.Hour)
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	do := func() {
		if err := k.Do(ctx, "alice", func(context.Context) error { return nil }); err != nil {
			t.Error(err)
		}
	}
	for range 100 { // a rare path of the allocator is deeper, and a collection may move a stack too
		if !movesStack(do) {
			return
		}
	}
	t.Error("Keyed.Do outgrows guard.CallerStack: make the frames of its release smaller")
}

// movesStack calls f on a new goroutine with a CallerStack, and reports whether that has moved.
func movesStack(f func()) bool {
	moved := make(chan bool)
	go func() {
		guard.GrowStack[guard.CallerStack]()
		var local [384]byte // stands for the frames of the program
		before := uintptr(unsafe.Pointer(&local))
		f()
		moved <- uintptr(unsafe.Pointer(&local)) != before
	}()
	return <-moved
}
