package main

import (
	"maps"
	"math"
	"slices"
	"time"
)

// quantile returns the q-quantile of values, interpolating between the two nearest.
func quantile[T ~float64 | ~int64](values []T, q float64) T {
	sorted := slices.Sorted(slices.Values(values))
	rank := q * float64(len(sorted)-1)
	low, high := sorted[int(rank)], sorted[int(math.Ceil(rank))]
	if low == high { // both may be infinite
		return low
	}
	return low + T(float64(high-low)*(rank-math.Floor(rank)))
}

// A histogram counts durations, truncated to three significant digits. Keeping millions of
// samples instead would grow the heap, and so make garbage collection rarer in later rounds.
type histogram map[time.Duration]int

func (h histogram) add(durations []time.Duration) {
	for _, d := range durations {
		unit := time.Duration(1)
		for d >= 1000*unit {
			unit *= 10
		}
		h[d.Truncate(unit)]++
	}
}

// percentile returns the smallest duration that at least p percent of all do not exceed.
func (h histogram) percentile(p int) time.Duration {
	total, seen := 0, 0
	for _, n := range h {
		total += n
	}
	for _, d := range slices.Sorted(maps.Keys(h)) {
		if seen += h[d]; seen*100 >= total*p {
			return d
		}
	}
	return 0
}
