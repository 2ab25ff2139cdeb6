package main

import (
	"errors"
	"fmt"
	"math"
	"strconv"
)

// A limit is the pflag.Value for --max: a number of permits, or 0 if the flag is unset.
type limit int

func (l *limit) Set(text string) error {
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil || n < 1 {
		return fmt.Errorf("use a whole number from 1 to %d", math.MaxInt32)
	}
	*l = limit(n)
	return nil
}

func (l *limit) String() string { return strconv.Itoa(int(*l)) }

func (l *limit) Type() string { return "N" }

// checkMax rejects flags that make no sense for a semaphore.
func (r *runner) checkMax() error {
	switch {
	case r.max == 0:
		return nil
	case r.shared:
		return errors.New("--max cannot be combined with --shared")
	case r.minHold > 0:
		return errors.New("--max cannot be combined with --min-hold")
	}
	return nil
}
