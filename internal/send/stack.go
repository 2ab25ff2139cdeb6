package send

// Go runs [Finally] on a new goroutine.
func Go(request func() error, done func(error)) {
	go func() {
		GrowStack[flightStack]()
		Finally(request, done)
	}()
}

// A goroutine needs this much stack to wait for a request, or to call go-redis and its hooks. The
// runtime rounds it up to a power of two.
type (
	CallerStack [5 << 10]byte
	flightStack [8 << 10]byte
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
