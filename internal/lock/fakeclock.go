package lock

import "time"

// A clockReading is one instant, on an injected clock and in real time.
type clockReading struct{ own, real time.Time }

// driftDivisor limits how far a wrapper of the real clock may drift, as a fraction of the
// elapsed time.
const driftDivisor = 10

// hasFakeClock reports whether g's clock is a test's, rather than the real one or a program's
// wrapper of that. A fake clock's wrapper hides the Advance method, but does not keep pace with
// real time. The offset says nothing: a fake clock starts at the current time by default.
func (g *group) hasFakeClock() bool {
	if g.created == nil {
		return false
	}
	_, advances := g.clock.(interface{ Advance(time.Duration) })
	if advances || g.hooks.Track != nil { // package warlocktest sets Track for its clock
		return true
	}
	elapsed := time.Since(g.created.real)
	drift := g.clock.Now().Sub(g.created.own) - elapsed
	return drift.Abs() >= elapsed/driftDivisor
}
