package send

import (
	"context"
	"sync"
	"time"
)

// A BatchGroup batches the commands of a set of goroutines, its members. Commands
// are held until every member has either sent one or left, and then sent at once.
//
// If no new command arrives for maxGroupDelay, the held commands are sent anyway.
// A non-member may add a command too.
type BatchGroup struct {
	mu         sync.Mutex // guards the fields below
	members    int        // members that are not waiting for a reply and have not left
	requests   map[*Client][]*request
	clients    []*Client   // keys of requests in order of first use, which is the send order
	flushTimer *time.Timer // nil if no request is held
}

// maxGroupDelay gives a busy machine time to schedule all members.
const maxGroupDelay = 5 * maxBatchDelay

type batchGroupKey struct{}

// NewBatchGroup starts a group with the given number of members. It returns the context that
// they must send with, and a function that each calls when it will send no more commands.
//
//go:noinline
func NewBatchGroup(ctx context.Context, members int) (_ context.Context, leave func()) {
	g := &BatchGroup{members: members, requests: make(map[*Client][]*request)}
	return context.WithValue(ctx, batchGroupKey{}, g), g.leave
}

// batchGroupOf returns the BatchGroup in ctx, or nil.
func batchGroupOf(ctx context.Context) *BatchGroup {
	g, _ := ctx.Value(batchGroupKey{}).(*BatchGroup)
	return g
}

// SuspendMember takes the caller out of the BatchGroup in ctx, if any, until it calls resume. A
// member must do that while it waits for another call's request. That request may be held in
// another group, whose members in turn wait for this one.
func SuspendMember(ctx context.Context) (resume func()) {
	g := batchGroupOf(ctx)
	if g == nil {
		return func() {}
	}
	g.leave()
	return g.rejoin
}

func (g *BatchGroup) rejoin() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.members++
}

func (g *BatchGroup) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.members--
	if g.members <= 0 {
		g.flushLocked()
	}
}

// add holds r until the group is flushed.
func (g *BatchGroup) add(c *Client, r *request) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.requests[c]) == 0 {
		g.clients = append(g.clients, c)
	}
	g.requests[c] = append(g.requests[c], r)
	g.members--
	switch {
	case g.members <= 0:
		g.flushLocked()
	case g.flushTimer == nil:
		g.flushTimer = time.AfterFunc(maxGroupDelay, g.flush)
	default:
		g.flushTimer.Reset(maxGroupDelay)
	}
}

func (g *BatchGroup) flush() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.flushLocked()
}

func (g *BatchGroup) flushLocked() {
	if g.flushTimer != nil {
		g.flushTimer.Stop()
		g.flushTimer = nil
	}
	for _, c := range g.clients {
		requests := g.requests[c]
		g.members += len(requests) // before any reply can arrive
		c.submitAll(requests)
	}
	clear(g.requests)
	g.clients = nil
}
