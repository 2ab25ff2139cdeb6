package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	likely   = 40 // how many tests of the root module are tried before the seeds
	repeated = 5  // how many times in a row a new killer must kill
)

// quick are the limits for a candidate. They pass over tests that a mutant sends into an endless
// loop, and over expensive tests, which would make the check slow.
var quick = limits{timeout: 30 * time.Second, cpuSeconds: 4}

// findKiller returns a test that kills m every time. It prefers the tests of the root module,
// because any change to the library may change the course of a seed.
func findKiller(ctx context.Context, m *mutant, original, mutated *variant) (test, error) {
	ranked := mutated.repo.rank(m)
	n := min(likely, len(ranked))
	began := time.Now()
	for i, t := range slices.Concat(ranked[:n], mutated.repo.seeds, ranked[n:]) {
		if time.Since(began) > *limit {
			return test{}, fmt.Errorf("no killer among the %d tests that ran in %v", i, *limit)
		}
		got, _, err := mutated.run(ctx, t, quick)
		if err != nil {
			return test{}, err
		}
		if got == failed && kills(ctx, t, original, mutated, repeated) == nil {
			return t, nil
		}
	}
	return test{}, errors.New("no test of the root module and no fixed seed kills it every time")
}

// rank returns the tests that link the code that m edits, the most likely killer first.
// A test is likely if its name and comment share rare words with the names of the mutant and
// of its last killer, and if it is in the package of that killer or of the edit.
func (r *repo) rank(m *mutant) []test {
	last := r.killers[m.name]
	edited := m.edits[0].pkg()
	tests := slices.DeleteFunc(slices.Clone(r.tests), func(t test) bool {
		return !slices.Contains(r.imports[t.dir], path.Join(library, edited))
	})
	words, uses := make(map[test][]string), make(map[string]int)
	for _, t := range tests {
		words[t] = stems(t.name + " " + r.about[t])
		for _, w := range words[t] {
			uses[w]++
		}
	}
	wanted, score := stems(m.name+" "+last.name), make(map[test]float64)
	for _, t := range tests {
		for _, w := range wanted {
			if slices.Contains(words[t], w) {
				score[t] += math.Log(float64(len(tests)) / float64(uses[w]))
			}
		}
		if t.dir == edited || t.dir == last.dir {
			score[t] = 2*score[t] + 1
		}
	}
	slices.SortStableFunc(tests, func(a, b test) int { return cmp.Compare(score[b], score[a]) })
	return tests
}

var word = regexp.MustCompile(`[A-Za-z][a-z]{2,}`)

// stems returns the distinct beginnings of the words in text. It splits names in camel case.
func stems(text string) (all []string) {
	for _, w := range word.FindAllString(text, -1) {
		all = append(all, strings.ToLower(w[:min(len(w), 4)]))
	}
	slices.Sort(all)
	return slices.Compact(all)
}
