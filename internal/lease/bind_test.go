package lease_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/warlock-go/warlock/internal/lease"
)

func TestBoundContextsAreCanceledOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, 0)
		causes := make(chan error, 10)
		record := func(cause error) { causes <- cause }
		expect := func(after string, n int, want error) {
			t.Helper()
			synctest.Wait()
			if len(causes) != n {
				t.Fatalf("after %s: %d contexts were canceled, want %d", after, len(causes), n)
			}
			for range n {
				if got := <-causes; !errors.Is(got, want) {
					t.Errorf("after %s: the cause is %v, want %v", after, got, want)
				}
			}
		}

		first := f.Bind(record)
		f.Unbind(f.Bind(record))
		expect("Bind", 0, nil)
		f.CancelBound()
		expect("CancelBound", 1, context.Canceled)

		f.Bind(record)
		f.Bind(record)
		f.Unbind(first)
		f.MarkTaken()
		expect("the loss", 2, lease.ErrTaken)

		if f.Bind(record) != nil {
			t.Error("a context was bound to a lost lease")
		}
	})
}

// OnTaken may release the lock, so it waits until the context of Do is canceled.
func TestOnTakenFollowsBoundContexts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, proceed := start(t, 0), make(chan struct{})
		f.Bind(func(error) { <-proceed })
		f.MarkTaken()
		synctest.Wait()
		early := f.taken.Load()
		close(proceed)
		synctest.Wait()
		if all := f.taken.Load(); early != 0 || all != 1 {
			t.Errorf("OnTaken was called %d times, %d of them too early", all, early)
		}
	})
}

func TestUnbindLeavesTheOthersBound(t *testing.T) {
	const n = 4
	for pair := range n * n {
		synctest.Test(t, func(t *testing.T) {
			f := start(t, 0)
			var canceled [n]bool
			var bindings [n]*lease.Binding
			for i := range bindings {
				bindings[i] = f.Bind(func(error) { canceled[i] = true })
			}
			first, second := pair/n, pair%n
			f.Unbind(bindings[first])
			f.Unbind(bindings[second])
			f.CancelBound()
			synctest.Wait()
			for i, got := range canceled {
				if want := i != first && i != second; got != want {
					t.Errorf("without %d and %d: %d canceled = %v, want %v", first, second, i, got, want)
				}
			}
		})
	}
}
