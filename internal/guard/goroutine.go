package guard

import "context"

// Go runs [Finally] on a new goroutine.
func Go(request func() error, done func(error)) {
	go func() {
		GrowStack[ClientStack]()
		Finally(request, done)
	}()
}

// Wait runs op, which sends commands, and returns its error. If ctx ends first,
// Wait returns ctx's error; op keeps running and its error is sent on late.
//
// If ctx can never end, op runs inline. A panic in op propagates, as in Finally.
func Wait(ctx context.Context, op func() error) (late <-chan error, err error) {
	if ctx.Done() == nil {
		return nil, op()
	}
	done := make(chan error, 1)
	Go(op, func(err error) { done <- err })
	select {
	case err := <-done:
		return nil, err
	case <-ctx.Done():
		return done, ctx.Err()
	}
}

// A goroutine needs this much stack to wait for a request, or to call go-redis and its hooks. The
// runtime rounds it up to a power of two.
type (
	CallerStack [5 << 10]byte
	ClientStack [8 << 10]byte
)

// GrowStack makes room for a Frame on the stack. A goroutine that may be new calls it while it has
// few frames. Otherwise the runtime doubles its stack several times and copies every frame each
// time, which takes a tenth of the CPU time of a free lock.
//
//go:noinline
func GrowStack[Frame any]() {
	if never { // the frame counts all the same, and need not be cleared
		keep(new(Frame)) // it does not escape
	}
}

var never bool

//go:noinline
func keep(any) {}
