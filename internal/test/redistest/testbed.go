package redistest

import (
	"fmt"
	"os"
	"slices"
)

// A Testbed is a TB for programs that are not tests. Its Fatal and Skip methods
// panic, and Catch turns that panic into an error. The zero value is ready to use.
type Testbed struct{ cleanups []func() }

// A failure is the panic value of a Testbed.
type failure struct{ error }

func (t *Testbed) Helper()          {}
func (t *Testbed) Cleanup(f func()) { t.cleanups = append(t.cleanups, f) }

func (t *Testbed) TempDir() string {
	dir, err := os.MkdirTemp("", "warlock-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // best effort
	return dir
}

func (t *Testbed) Fatal(args ...any) { panic(failure{fmt.Errorf("%s", fmt.Sprint(args...))}) }

func (t *Testbed) Fatalf(format string, args ...any) {
	panic(failure{fmt.Errorf(format, args...)})
}

func (t *Testbed) Skip(args ...any)                 { t.Fatal(args...) }
func (t *Testbed) Skipf(format string, args ...any) { t.Fatalf(format, args...) }

// Stop runs the cleanups in reverse order.
func (t *Testbed) Stop() {
	for _, f := range slices.Backward(t.cleanups) {
		f()
	}
}

// Catch runs f and returns the Testbed failure that ended it, or nil.
func Catch(f func()) (err error) {
	defer func() {
		switch r := recover().(type) {
		case nil:
		case failure:
			err = r.error
		default:
			panic(r)
		}
	}()
	f()
	return nil
}
