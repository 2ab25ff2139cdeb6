package main

import (
	"math"
	"testing"
	"time"
)

func TestParseDuration(t *testing.T) {
	const s, m, h = time.Second, time.Minute, time.Hour
	for text, want := range map[string]time.Duration{
		"0": 0, "1h30m": 90 * m, "1.5µs": 1500, "-1s": -s,
		"30": 30 * s, "0.5": s / 2, ".5": s / 2, "+3": 3 * s, "-3": -3 * s, " 30\n": 30 * s,
		"1d": 24 * h, "1.5d": 36 * h, "1d12h": 36 * h, "2 days": 48 * h, "-1d": -24 * h,
		"5min": 5 * m, "30sec": 30 * s, "1H": h, "3 min 20 s": 200 * s, "106751d": 106751 * 24 * h,

		"2562047h47m16.854775807s": math.MaxInt64,
	} {
		if got, err := parseDuration(text); got != want || err != nil {
			t.Errorf("%q: %v, %v; want %v", text, got, err, want)
		}
	}
	for want, texts := range map[error][]string{
		errDuration:      {"", "-", "d", "1m30", "1,5s", "1e3", "NaN", "1:30", "5M", "1 2", "--1"},
		errDurationRange: {"106752d", "106751d24h", "9223372037", "99999999999999999999h"},
	} {
		for _, text := range texts {
			if got, err := parseDuration(text); err != want {
				t.Errorf("%q: %v, %v; want %v", text, got, err, want)
			}
		}
	}
}
