package main

import "github.com/warlock-go/warlock/internal/test/redistest"

// A testbed keeps the servers, proxies and workers of one run, and stops them
// at its end. Its failure is no violation: the testbed broke, not the lock.
type testbed struct{ redistest.Testbed }

// must ends the run if there is an error.
func (t *testbed) must(err error) {
	if err != nil {
		t.Fatalf("%w", err)
	}
}
