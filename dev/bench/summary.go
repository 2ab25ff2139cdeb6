package main

import (
	"cmp"
	"fmt"
	"strings"
)

// A summary compares warlock with the best peer of a case. Without a peer, it has only ours.
type summary struct {
	ours, theirs string // the results
	peer         string
	speedup      string  // with its quartiles, if the case has rounds
	ratio        float64 // the median speedup
}

var summaryHeader = "| case | what | warlock | best peer | its result | warlock's speedup |\n" +
	strings.Repeat("| --- ", 6) + "|\n"

// consider replaces s with other, if other's peer is better or s has none.
func (s *summary) consider(other summary) {
	if isPeer(other.peer) && (s.peer == "" || other.ratio < s.ratio) {
		*s = other
	}
}

// isPeer reports whether a contender is another lock, rather than another way to use warlock, or
// a measure of the setup.
func isPeer(name string) bool {
	return !strings.HasPrefix(name, "warlock") && name != noLock.name && name != bareSet.name
}

// summarize returns c's row of the summary.
func (r result) summarize(c benchCase) string {
	s := r.summary
	return fmt.Sprintf("| %s | %s | %s | %s | %s | %s |\n", c.name, c.what,
		cmp.Or(s.ours, r.rows[0][1]), cmp.Or(s.peer, "not measured"), s.theirs, s.speedup)
}
