package send

import (
	"errors"
	"fmt"
	"runtime/debug"
)

// ErrExited says that a hook of the client ended the goroutine of a command, as
// runtime.Goexit and testing's FailNow do. Whether the server carried out the
// command is not known.
var ErrExited = errors.New("a client hook exited its goroutine")

// A Panic is the error of a command during which a user's function, such as a
// hook of the client, panicked. Whether the server carried out the command is
// not known.
type Panic struct {
	Value any
	Stack []byte // of the goroutine that panicked
}

func (p *Panic) Error() string { return fmt.Sprintf("panic: %v\n\n%s", p.Value, p.Stack) }

// Call runs request, which uses a client, and calls done with its error on the
// same goroutine. If a hook of the client ends the goroutine, the error is
// ErrExited.
//
// Guard has turned the panics of hooks into errors, so a panic of request is a
// bug of this library. It propagates, and done is not called.
func Call(request func() error, done func(error)) {
	err := ErrExited // unless request returns
	defer func() {
		if v := recover(); v != nil { // the only way to tell a panic from runtime.Goexit
			panic(v)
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

// Recovered, if not nil, is called with each panic that Guard recovers, on the
// goroutine that panicked. Only package redistest sets it, while it is initialized.
var Recovered func(*Panic)

func newPanic(v any) *Panic {
	p := &Panic{Value: v, Stack: debug.Stack()}
	if Recovered != nil {
		Recovered(p)
	}
	return p
}

// IsPanic reports whether err is a Panic.
func IsPanic(err error) bool { return err != nil && errors.As(err, new(*Panic)) }

// IsHookFailure reports whether err says that a hook of the client panicked or ended
// its goroutine.
func IsHookFailure(err error) bool { return IsPanic(err) || errors.Is(err, ErrExited) }

// Repanic panics with the value of the Panic that err is. It does nothing if
// err is none.
func Repanic(err error) {
	if p, ok := errors.AsType[*Panic](err); ok {
		panic(p.Value)
	}
}

// WithoutRepanic returns err in a form that Repanic ignores. A hook's panic comes out of
// the call that made the request; other calls only report it as a cause.
func WithoutRepanic(err error) error {
	if p, ok := errors.AsType[*Panic](err); ok {
		return fmt.Errorf("a client hook panicked: %v", p.Value)
	}
	return err
}
