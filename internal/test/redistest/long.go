package redistest

import (
	"os"
	"runtime/debug"
	"sync"
	"testing"
)

const longVariable = "WARLOCK_LONG_TESTS"

// Long reports whether to run the long tests, and the others at their full size. .ci/release
// does that. A plain "go test" is meant to be quick.
func Long() bool { return os.Getenv(longVariable) == "1" }

// SkipUnlessLong skips the test unless Long is true.
func SkipUnlessLong(t *testing.T) {
	t.Helper()
	if !Long() {
		t.Skip("a long test: set " + longVariable + "=1")
	}
}

// collectLess makes the garbage collector of this process run less often, unless GOGC is set.
// The heap is small, and miniredis allocates 8 kB for each command of a script.
var collectLess = sync.OnceFunc(func() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400)
	}
})
