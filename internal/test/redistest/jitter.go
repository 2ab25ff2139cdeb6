package redistest

import (
	"math/rand/v2"
	"os"
	"testing"

	"github.com/warlock-go/warlock/internal/jitter"
)

const freshJitterVariable = "WARLOCK_FRESH_JITTER"

// seedJitter gives the library the same random delays in each run of a test, so that they do not
// decide its result. Parallel tests share the source, so their delays still vary. A search for
// failures can ask for fresh delays.
func seedJitter(t *testing.T) {
	if os.Getenv(freshJitterVariable) != "1" {
		jitter.Seed(rand.New(rand.NewPCG(1, 1)))
		t.Cleanup(func() { jitter.Seed(nil) })
	}
}
