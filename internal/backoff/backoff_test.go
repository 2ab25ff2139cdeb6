package backoff

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/jitter"
)

// spread returns the shortest and the longest n-th delay of many Backoffs.
func spread(n int, newBackoff func() Backoff) (shortest, longest time.Duration) {
	jitter.Seed(rand.New(rand.NewPCG(1, 2)))
	defer jitter.Seed(nil)
	shortest = 1<<63 - 1
	for range 5000 {
		b := newBackoff()
		var delay time.Duration
		for range n {
			delay = b.NextJittered()
		}
		shortest, longest = min(shortest, delay), max(longest, delay)
	}
	return shortest, longest
}

func TestDelaysDoubleWithJitter(t *testing.T) {
	want := time.Millisecond
	for n := 1; n <= 10; n++ {
		shortest, longest := spread(n, func() Backoff { return Backoff{} })
		lowest, highest := want*11/20, want*19/20
		if shortest < want/2 || shortest > lowest || longest > want || longest < highest {
			t.Errorf("delay %d is between %v and %v, want all from %v to %v",
				n, shortest, longest, want/2, want)
		}
		want = min(2*want, 128*time.Millisecond)
	}
}

func TestConstantDelay(t *testing.T) {
	for _, n := range []int{1, 2, 9} {
		shortest, longest := spread(n, func() Backoff { return New(time.Second, time.Second) })
		lowest, highest := 550*time.Millisecond, 950*time.Millisecond
		if shortest < time.Second/2 || shortest > lowest || longest > time.Second || longest < highest {
			t.Errorf("delay %d is between %v and %v, want all from 500ms to 1s", n, shortest, longest)
		}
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
