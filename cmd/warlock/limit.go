package main

import (
	"errors"
	"fmt"
	"math"
	"strconv"
)

// A limit is the value of --max: how many permits a semaphore has. 0: the flag is not given.
type limit int

// Set implements pflag.Value.
func (l *limit) Set(text string) error {
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil || n < 1 {
		return fmt.Errorf("use a whole number from 1 to %d", math.MaxInt32)
	}
	*l = limit(n)
	return nil
}

// String implements pflag.Value.
func (l *limit) String() string { return strconv.Itoa(int(*l)) }

// Type implements pflag.Value.
func (l *limit) Type() string { return "N" }

// checkMax returns an error about a flag that has no meaning for a semaphore.
func (r *runner) checkMax() error {
	switch {
	case r.max == 0:
		return nil
	case r.shared:
		return errors.New("--max N already lets N hold the semaphore at once: leave out --shared")
	case r.minHold > 0:
		return errors.New("--min-hold is for locks, and a permit is free when the command has ended: " +
			"leave out --min-hold, or --max")
	}
	return nil
}
