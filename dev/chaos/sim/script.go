package sim

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// A script is one script call in a frame.
type script struct {
	command    []string // all its words
	keys, args []string
	id         string // first argument, which is the ID in most scripts
	requests   int    // 1, or the number of ops in a multi-key script
}

func (s script) String() string { return fmt.Sprint(s.keys[0], " ", s.args) }

// roundSign tells a waiter's request (1) from a repair (-1) and all others (0).
func (s script) roundSign() int {
	const roundArg = 4
	if len(s.args) <= roundArg {
		return 0
	}
	round, _ := strconv.Atoi(s.args[roundArg])
	return cmp.Compare(round, 0)
}

// renews reports whether s renews one lease.
func (s script) renews() bool {
	return s.requests == 1 && len(s.keys) == keysOfScript && (len(s.args) == 4 || len(s.args) == 5)
}

// The arguments that tell the scripts of a quorum apart.
const minHoldArgs, voterReleaseArgs, upToArg = 3, 12, 8

// returnsVote reports whether s is a vote return.
func (s script) returnsVote() bool {
	return len(s.args) == voterReleaseArgs && s.args[upToArg] != "0"
}

// endsQuorumLease reports whether s is a voter's release, with a minimum hold or without.
func (s script) endsQuorumLease() bool {
	return len(s.args) == minHoldArgs || len(s.args) == voterReleaseArgs && !s.returnsVote()
}

// scriptsOf returns the complete script calls of a frame.
func scriptsOf(p []byte) (scripts []script) {
	lines := strings.Split(string(p), "\r\n") // *count, and then $length and the text of each word
	for i := 2; i < len(lines); i++ {
		if name := strings.ToLower(lines[i]); name != "evalsha" && name != "eval" {
			continue
		}
		words, _ := strconv.Atoi(strings.TrimPrefix(lines[i-2], "*"))
		if i+2*words > len(lines) {
			break
		}
		s := script{requests: 1}
		for j := range words {
			s.command = append(s.command, lines[i+2*j])
		}
		n, _ := strconv.Atoi(s.command[2])
		if s.keys, s.args = s.command[3:3+n], s.command[3+n:]; len(s.args) == 0 {
			continue
		}
		if s.id = s.args[0]; n > 1 {
			s.args = s.args[:len(s.args)-1] // the expected keys
		}
		if n >= keysOfScript && !strings.HasSuffix(s.keys[waitersKey], ":waiters") {
			s.requests = n / keysPerOp // a multi-key script
		}
		scripts = append(scripts, s)
	}
	return scripts
}
