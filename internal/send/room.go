package send

import (
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// A call that hangs keeps its connection until the client's ReadTimeout. When connections go
// silent, the program's commands soon fill the main pool that way. Locks then depend on the pool
// for pipelines, and two rules keep that usable:
//
//  1. Once a few pipelines in a row have had no reply, the others wait for one, or for a sweep.
//     That also bounds the connections that batches take from the program during a pause.
//  2. After a sweep, a pipeline waits for room if both pools are full. go-redis would queue it for
//     the main pool, behind everything that hangs.

// How many pipelines in a row may have no reply before these must wait. That leaves some of the
// default 10 connections for the copies.
const (
	maxSilentForCalls   = softLimit
	maxSilentForHolders = softLimit + 2
)

// startInterval separates the pipelines under rule 2, so that each is counted before the next.
const startInterval = time.Millisecond

// A pipelineRoom applies both rules to one server.
type pipelineRoom struct {
	server *redis.Client

	mu        sync.Mutex // guards the fields below
	silent    int        // pipelines in flight that began after the last reply or sweep
	sweptAt   time.Time
	lastStart time.Time // under rule 2

	waiting map[*nodeQueue]bool // those that rule 1 has held back
}

// begin counts a pipeline without a WAIT, whose delay would say nothing about its connection.
func (r *pipelineRoom) begin() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.silent++
}

// end records the error of a pipeline for which begin was called.
func (r *pipelineRoom) end(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.silent = max(0, r.silent-1)
	if !IsUnanswered(err) {
		r.reopenLocked()
	}
}

func (r *pipelineRoom) onSweep() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sweptAt = time.Now()
	r.reopenLocked()
}

func (r *pipelineRoom) reopenLocked() {
	r.silent = 0
	for q := range r.waiting {
		go q.resume()
	}
	r.waiting = nil
}

// claimBatches returns how many pipelines q may start now, if maxSilent may be without a reply.
func (r *pipelineRoom) claimBatches(q *nodeQueue, maxSilent int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.silent < maxSilent {
		return r.claimLocked(maxSilent - r.silent)
	}
	if r.waiting == nil {
		r.waiting = make(map[*nodeQueue]bool)
	}
	r.waiting[q] = true
	return 0
}

// claimCopy reports whether the copy of a call may start now.
func (r *pipelineRoom) claimCopy() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.claimLocked(1) > 0
}

// claimLocked returns how many of n pipelines rule 2 allows. It applies for as long as calls from
// before the sweep may hang.
func (r *pipelineRoom) claimLocked(n int) int {
	switch {
	case r.sweptAt.IsZero() || time.Since(r.sweptAt).Abs() > abandonedTimeout ||
		!mainPoolExhausted(r.server):
		return n
	case !hasRoom(r.server) || time.Since(r.lastStart).Abs() < startInterval:
		return 0
	}
	r.lastStart = time.Now()
	return 1
}

func (r *pipelineRoom) unused() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.silent == 0
}
