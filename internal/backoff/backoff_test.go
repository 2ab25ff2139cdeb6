package backoff

import (
	"math"
	"testing"
	"time"
)

// Each delay is in the upper half of a limit, which doubles up to Max.
func TestDelaysDoubleWithJitter(t *testing.T) {
	var b Backoff
	limit := time.Millisecond
	seen := make(map[time.Duration]bool)
	for n := range 100 {
		delay := b.NextJittered()
		if delay < limit/2 || delay > limit {
			t.Errorf("delay %d is %v, want %v to %v", n, delay, limit/2, limit)
		}
		seen[delay] = true
		limit = min(2*limit, Max)
	}
	if len(seen) < 20 {
		t.Errorf("only %d delays differ", len(seen))
	}
}

func TestNoOverflow(t *testing.T) {
	const longest = time.Duration(math.MaxInt64)
	for _, full := range []time.Duration{
		1, 3, longest/2 - 1, longest / 2, longest/2 + 1, longest - 1, longest,
	} {
		for _, first := range []time.Duration{1, full} {
			b := New(first, full)
			for n := range 100 {
				if delay := b.NextJittered(); delay < 0 || delay > full {
					t.Fatalf("delay %d from %v to %v is %v", n, first, full, delay)
				}
			}
			if shortest := b.NextJittered(); shortest < full/2 {
				t.Errorf("the delays from %v do not grow to %v: the last is %v", first, full, shortest)
			}
		}
	}
}
