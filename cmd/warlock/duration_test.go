package main

import (
	"testing"
	"time"
)

func TestParseDuration(t *testing.T) {
	const s, m, h = time.Second, time.Minute, time.Hour
	for text, want := range map[string]time.Duration{
		"0": 0, "500ms": s / 2, "1h30m": 90 * m, "-1s": -s,
		"30": 30 * s, "0.5": s / 2, ".5": s / 2, "-3": -3 * s,
		"5min": 5 * m, "1h30min": 90 * m, "1min30s": 90 * s,
		"2d": 48 * h, "1.5d": 36 * h, "1d12h": 36 * h,
	} {
		if got, err := parseDuration(text); got != want || err != nil {
			t.Errorf("%q: %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{
		"", "d", "1m30", "1,5s", "1e3", "1.2.3", "5M", "5mins", "2ds", "1h2d",
		"106752d", "9223372037", // too long
	} {
		if got, err := parseDuration(text); err == nil {
			t.Errorf("%q was accepted as %v", text, got)
		}
	}
}
