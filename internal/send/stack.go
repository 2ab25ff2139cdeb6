package send

// Go runs [Finally] on a new goroutine.
func Go(request func() error, done func(error)) {
	go func() {
		GrowStack()
		Finally(request, done)
	}()
}

// GrowStack grows a new goroutine's stack to the size that go-redis needs.
// Otherwise the runtime doubles it several times and copies every frame each
// time, which took a quarter of the CPU time of a quorum's Lock and Unlock.
//
//go:noinline
func GrowStack() {
	var frame [8 << 10]byte // the stack grows to the next power of two
	keep(frame[:])
}

//go:noinline
func keep([]byte) {}
