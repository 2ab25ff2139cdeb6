package sim

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A Recording is what one server executed and replied in a run, in order. It can
// be replayed against another server.
type Recording struct {
	Server string

	mu      sync.Mutex // guards the fields below
	Entries []Entry
	ended   map[string]bool // the links that have ended
	frames  int             // number of frames executed
}

// An Entry is one event on a server.
type Entry struct {
	Kind EntryKind
	At   time.Time // by the server's clock
	Link string    // set for requested, replied and linkEnded
	Text []byte    // the bytes sent; for modeSet the mode; for observed the data
}

// An EntryKind is a kind of entry.
type EntryKind int

const (
	requested  EntryKind = iota // a frame arrived, and was executed
	replied                     // the server wrote replies or messages to a link
	linkEnded                   // the server learned that a link had ended
	flushed                     // it flushed its scripts
	emptied                     // it lost its data
	clockMoves                  // its clock is about to jump
	modeSet                     // its mode changed
	observed                    // its data was sampled
)

// RunRecorded is like Run, but records each server. Recording does not change the run.
func RunRecorded(plan *Plan) (*Outcome, []*Recording) {
	var recordings []*Recording
	o := run(plan, func(w *world) {
		for _, s := range w.servers {
			s.recording = &Recording{Server: s.name, ended: make(map[string]bool)}
			recordings = append(recordings, s.recording)
		}
	})
	return o, recordings
}

// replayable reports whether a single real server can reproduce each server of
// the run. A real server cannot be made to reply LOADING on demand and has its
// own run ID, and recordings contain no replication.
func (p *Plan) replayable() bool {
	return !p.Durable && !p.Quorum && !slices.ContainsFunc(p.Faults, func(f Fault) bool {
		return f.Kind == Loading || f.Kind == Promote || f.Kind >= Move
	})
}

// record adds an entry to s's recording, if any. Frames on a link that has ended
// are neither executed nor recorded.
func (s *server) record(kind EntryKind, link string, p []byte) {
	r := s.recording
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ended[link] {
		return
	}
	switch kind {
	case linkEnded:
		r.ended[link] = true
	case requested:
		r.frames++
	}
	r.Entries = append(r.Entries, Entry{Kind: kind, At: s.now(), Link: link, Text: p})
}

// recordState samples s's data into its recording before every tenth frame.
func (s *server) recordState() {
	if s.recording == nil {
		return
	}
	s.recording.mu.Lock()
	due := s.recording.frames%10 == 0
	s.recording.mu.Unlock()
	if !due {
		return
	}
	m := s.redis.Mini
	var lines []string
	for _, key := range m.Keys() {
		k := stateOf(m, key)
		lines = append(lines, stateLine(key, k.ttl.Milliseconds(), k.parts()))
	}
	s.record(observed, "", []byte(strings.Join(lines, "\n")))
}

// stateLine formats a key's state. parts may be in any order. ttl is the PTTL, or
// 0 if the key never expires.
func stateLine(key string, ttl int64, parts []string) string {
	slices.Sort(parts)
	return fmt.Sprintf("%s, for %d ms: %q", key, ttl, parts)
}

// parts returns the string value, the hash's entries or the sorted set's entries.
func (k *keyState) parts() (parts []string) {
	for f, v := range k.hash {
		parts = append(parts, f+" = "+v)
	}
	for m, score := range k.sorted {
		parts = append(parts, m+" = "+strconv.FormatFloat(score, 'f', -1, 64))
	}
	if k.hash == nil && k.sorted == nil {
		parts = append(parts, k.text)
	}
	return parts
}
