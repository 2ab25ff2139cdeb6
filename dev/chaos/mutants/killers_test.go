package main

import "testing"

// Each mutant has a killer, which is a test of the root module or a fixed seed.
func TestKillersExist(t *testing.T) {
	r, err := loadRepo(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range mutants {
		if killer := r.killers[m.name]; !r.has(killer) {
			t.Errorf("mutant %q: there is no test %q; run go run ./mutants -stale -search",
				m.name, killer)
		}
	}
	if len(r.killers) != len(mutants) {
		t.Errorf("%s has %d killers for %d mutants", killersFile, len(r.killers), len(mutants))
	}
}
