package guard_test

import (
	"context"
	"io"
	"runtime"
	"sync"
	"testing"

	"github.com/warlock-go/warlock/internal/guard"
)

// Finally invokes its callback once, whether the request returns or exits.
func TestCallEndsInOneCallback(t *testing.T) {
	for name, c := range map[string]struct {
		request func() error
		matches func(error) bool
	}{
		"returns": {func() error { return io.EOF }, func(err error) bool { return err == io.EOF }},
		"exits": {
			func() error { runtime.Goexit(); return nil },
			func(err error) bool { return err == guard.ErrExited },
		},
	} {
		var results []error
		var call sync.WaitGroup
		call.Go(func() { guard.Finally(c.request, func(err error) { results = append(results, err) }) })
		call.Wait()
		if len(results) != 1 || !c.matches(results[0]) {
			t.Errorf("a request that %s ends with %v", name, results)
		}
	}
}

// A panic outside Call is a library bug: it propagates, and no callback runs.
func TestOwnPanicPropagates(t *testing.T) {
	bug := func() error { panic(io.ErrNoProgress) }
	for name, call := range map[string]func(){
		"Finally": func() { guard.Finally(bug, func(err error) { t.Errorf("done got %v", err) }) },
		"Wait":    func() { _, _ = guard.Wait(context.Background(), bug) },
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				if v := recover(); v != io.ErrNoProgress {
					t.Errorf("panicked with %v, want the value of the request", v)
				}
			}()
			call()
		})
	}
}
