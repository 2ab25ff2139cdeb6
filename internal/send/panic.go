package send

import (
	"errors"
	"fmt"
	"runtime/debug"
)

// ErrExited says that a hook of the client ended the goroutine of a command, as
// runtime.Goexit and testing's FailNow do. Whether the server carried out the
// command is not known.
var ErrExited = errors.New("a hook of the client ended its goroutine")

// A Panic is the error of a command during which a user's function, such as a
// hook of the client, panicked. Whether the server carried out the command is
// not known.
type Panic struct {
	Value any
	Stack []byte // of the goroutine that panicked
}

func (p *Panic) Error() string { return fmt.Sprintf("panic: %v\n\n%s", p.Value, p.Stack) }

// Call runs request, which uses a client, and calls done with its error. It
// calls done exactly once, on the same goroutine: also if a hook of the client
// panics, or ends the goroutine. The error is then a *Panic, or ErrExited.
func Call(request func() error, done func(error)) {
	err := ErrExited // unless request returns, or panics
	defer func() {
		if v := recover(); v != nil {
			err = newPanic(v)
		}
		done(err)
	}()
	err = request()
}

// Guard runs call, which must do nothing but call the user's code: a method of
// the client, and through it hooks, dialers and credential providers. It
// returns the error of call, or a *Panic if call panics.
func Guard(call func() error) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = newPanic(v)
		}
	}()
	return call()
}

func newPanic(v any) *Panic { return &Panic{Value: v, Stack: debug.Stack()} }

// IsPanic reports whether err is a Panic.
func IsPanic(err error) bool { return err != nil && errors.As(err, new(*Panic)) }

// Broke reports whether err says that a hook of the client panicked or ended
// its goroutine.
func Broke(err error) bool { return IsPanic(err) || errors.Is(err, ErrExited) }

// Repanic panics with the value of the Panic that err is. It does nothing if
// err is none.
func Repanic(err error) {
	if p := (*Panic)(nil); errors.As(err, &p) {
		panic(p.Value)
	}
}
