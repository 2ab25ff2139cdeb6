package main

import "github.com/warlock-go/warlock/internal/test/redistest"

// A testbed owns the servers, proxies and workers of one run, and stops them at
// the end. A testbed failure is a harness problem, not a violation.
type testbed struct{ redistest.Testbed }

// must aborts the run if err is not nil.
func (t *testbed) must(err error) {
	if err != nil {
		t.Fatalf("%w", err)
	}
}
