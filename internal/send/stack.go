package send

// Go runs [Finally] on a new goroutine.
func Go(request func() error, done func(error)) {
	go func() {
		GrowStack()
		Finally(request, done)
	}()
}

// GrowStack makes room on the stack for sending a request, or for waiting for one. A new goroutine
// should call it while it has few frames. Otherwise the runtime doubles its stack several times and
// copies every frame each time, which took a tenth of the CPU time of a free lock.
//
//go:noinline
func GrowStack() {
	if never { // the frame counts all the same, and need not be cleared
		var frame [5 << 10]byte // the stack grows to the next power of two
		keep(frame[:])
	}
}

var never bool

//go:noinline
func keep([]byte) {}
