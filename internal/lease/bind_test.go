package lease_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/warlock-go/warlock/internal/lease"
)

func TestBoundContextsAreCancelledOnce(t *testing.T) {
	k := start(t, 0)
	var causes []error
	record := func(cause error) { causes = append(causes, cause) }
	expect := func(after string, want ...error) {
		t.Helper()
		if !slices.EqualFunc(causes, want, errors.Is) {
			t.Errorf("after %s: cancelled with %v, want %v", after, causes, want)
		}
		causes = nil
	}

	first := k.Bind(record)
	k.Unbind(k.Bind(record))
	expect("Bind")
	k.CancelBound()
	expect("CancelBound", context.Canceled)

	k.Bind(record)
	k.Bind(record)
	k.Unbind(first)
	k.Take()
	expect("the loss", lease.ErrTaken, lease.ErrTaken)

	k.Unbind(k.Bind(record))
	expect("Bind to a lost lease", lease.ErrTaken)
}
