package redistest

import (
	"fmt"
	"os"
	"runtime"
	"strings"

	"github.com/warlock-go/warlock/internal/send"
)

// The library turns a panic of the user's code into an error, which a test might
// take for a network fault. So in each program that imports this package, a
// recovered panic ends the process unless a test injected it.
func init() {
	send.Recovered = func(p *send.Panic) {
		if !injected() {
			fmt.Fprintf(os.Stderr, "FAIL: the library recovered a panic that no test injected\n%v", p)
			os.Exit(2) // a test could recover another panic
		}
	}
}

// injected reports whether the current panic comes from a call of panic in a
// _test.go file. A run-time error, such as a nil dereference, does not.
func injected() bool {
	pcs := make([]uintptr, 32)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(0, pcs)])
	for more := true; more; {
		var f runtime.Frame
		if f, more = frames.Next(); f.Function == "runtime.gopanic" {
			caller, _ := frames.Next()
			return strings.HasSuffix(caller.File, "_test.go")
		}
	}
	return false
}
