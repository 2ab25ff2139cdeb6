// Package fixed lists the seeds of the simulation that the gate runs.
package fixed

// Seeds returns the seeds that the gate runs. Add a seed in which the soak finds a defect,
// or that kills a mutant which no other test kills.
func Seeds() []uint64 {
	var seeds []uint64
	for seed := range uint64(150) {
		seeds = append(seeds, 1+seed)
	}
	return append(seeds,
		1301, 1664, // a replica answered that the lock is busy
		20265409,        // the unlock of a reader ended the lease of another
		422, 1208, 1245, // a hand-off by a minority was kept
		1063, 1798, // a try polled for a permit
	)
}
