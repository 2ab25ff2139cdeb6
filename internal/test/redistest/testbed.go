package redistest

import (
	"fmt"
	"os"
	"slices"
)

// A Testbed is the TB of a program that is no test. Its Fatal and Skip panic,
// and Catch turns that panic into an error. The zero value is ready for use.
type Testbed struct{ cleanups []func() }

// A failure is the value with which a Testbed panics.
type failure struct{ error }

func (t *Testbed) Helper()          {}
func (t *Testbed) Cleanup(f func()) { t.cleanups = append(t.cleanups, f) }

func (t *Testbed) TempDir() string {
	dir, err := os.MkdirTemp("", "warlock-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // the system empties its folder of temporary files
	return dir
}

func (t *Testbed) Fatal(args ...any) { panic(failure{fmt.Errorf("%s", fmt.Sprint(args...))}) }

func (t *Testbed) Fatalf(format string, args ...any) {
	panic(failure{fmt.Errorf(format, args...)})
}

func (t *Testbed) Skip(args ...any)                 { t.Fatal(args...) }
func (t *Testbed) Skipf(format string, args ...any) { t.Fatalf(format, args...) }

// Stop calls the cleanups, the last one first.
func (t *Testbed) Stop() {
	for _, f := range slices.Backward(t.cleanups) {
		f()
	}
}

// Catch runs f, and returns the failure of a Testbed that ended f, or nil.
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
