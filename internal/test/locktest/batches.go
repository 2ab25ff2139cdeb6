package locktest

import (
	"fmt"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// AssertBatchesExclude has each of two clients in turn lock 60 IDs in one batch, for
// the given number of rounds. Meanwhile the other must find each of them busy, both
// in a batch and alone. It calls between, which may be nil, before each round.
func AssertBatchesExclude(
	t *testing.T, a, b redis.UniversalClient, rounds int, between func(round int),
) {
	t.Helper()
	var ids []string
	for i := range 60 {
		ids = append(ids, fmt.Sprint(i))
	}
	holder, other := warlock.NewKeyed(a, Prefix, LongTTL), warlock.NewKeyed(b, Prefix, LongTTL)
	for round := range rounds {
		if between != nil {
			between(round)
		}
		unlock, err := holder.LockAll(Context(t), ids...)
		if err != nil {
			t.Fatal(err)
		}
		for _, err := range append(tryEach(t, other, ids), tryTogether(t, other, ids)...) {
			if err != nil {
				t.Fatalf("round %d: %v", round, err)
			}
		}
		unlock()
		holder, other = other, holder
	}
}

// tryBusy returns an error unless id is busy.
func tryBusy(t *testing.T, k *warlock.Keyed, id string) error {
	locked, err := k.TryLockContext(t.Context(), id)
	if locked {
		return fmt.Errorf("ID %s has two holders", id)
	}
	return err
}

func tryEach(t *testing.T, k *warlock.Keyed, ids []string) (errs []error) {
	for _, id := range ids {
		errs = append(errs, tryBusy(t, k, id))
	}
	return errs
}

func tryTogether(t *testing.T, k *warlock.Keyed, ids []string) (errs []error) {
	results := make(chan error)
	for _, id := range ids {
		go func() { results <- tryBusy(t, k, id) }()
	}
	for range ids {
		errs = append(errs, <-results)
	}
	return errs
}
