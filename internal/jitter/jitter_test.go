package jitter_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/jitter"
)

// Results are in range, and repeat only with the same seed.
func TestJitter(t *testing.T) {
	draw := func() (times []time.Duration) {
		for range 20 {
			d := jitter.Of(time.Second)
			if d < 0 || d >= time.Second {
				t.Errorf("Of(1s) = %v", d)
			}
			times = append(times, d)
		}
		return times
	}
	seeded := func() []time.Duration {
		jitter.Seed(rand.New(rand.NewPCG(1, 2)))
		defer jitter.Seed(nil)
		return draw()
	}
	first := seeded()
	if !slices.Equal(first, seeded()) {
		t.Error("different results with the same seed")
	}
	if slices.Equal(first, draw()) {
		t.Error("the same results without a seed")
	}
	if d := jitter.Of(0); d != 0 {
		t.Errorf("Of(0) = %v", d)
	}
}
