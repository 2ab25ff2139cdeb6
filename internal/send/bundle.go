package send

import (
	"context"
	"slices"
	"sync"
	"time"
)

// MaxTogether is how many operations [Together] begins at once.
const MaxTogether = maxGroupBatch

// Together performs n operations on one client, so that their first commands take one round trip
// and no goroutines.
//
// It first calls begin for each. That must not block. It may use [Bundle.Add] for one command, and
// reports whether the rest of the operation would block without one. Together then sends the
// commands, and calls finish once for each operation: itself if that will not block, as is usual,
// and otherwise on a new goroutine. So no operation delays another. It returns when all have.
func Together(
	ctx context.Context, n int, begin func(i int, b *Bundle) (blocks bool), finish func(i int),
) {
	for from := 0; from < n; from += MaxTogether {
		size := min(n-from, MaxTogether)
		b := &Bundle{finish: finish, ops: make([]operation, 0, size), ready: make(chan *operation, size)}
		b.run(ctx, from, from+size, begin)
	}
}

// A Bundle holds the commands of operations that [Together] has begun, until it has begun all.
type Bundle struct {
	finish func(i int)
	ops    []operation
	ready  chan *operation // those whose command has its result, or that have none
	slow   sync.WaitGroup  // the goroutines of those that block

	next     operation // the one that is beginning
	client   *Client
	unsent   []*request
	deadline time.Time // the earliest that Add was given
}

// An operation is one pair of calls, to begin and to finish.
type operation struct {
	index    int
	ready    chan<- *operation
	request  *request // its command, or nil
	isFinal  func(reply any) bool
	blocks   bool
	finished bool // finish was called
}

// Add makes the next Send with call add its command to b, and return ErrPending. The operation is
// to be finished by another Send with call, which gets the result.
//
// isFinal reports whether a successful reply lets it finish without blocking; nil means always. If
// there is no reply at deadline, the operation is finished all the same, and so can give up.
func (b *Bundle) Add(call *Call, deadline time.Time, isFinal func(reply any) bool) {
	call.bundle = b
	b.next.isFinal = isFinal
	if b.deadline.IsZero() || deadline.Before(b.deadline) {
		b.deadline = deadline
	}
}

// hold takes the command that Add has announced.
func (b *Bundle) hold(c *Client, r *request) {
	b.client = c
	b.next.request = r
	b.unsent = append(slices.Grow(b.unsent, cap(b.ops)-len(b.ops)), r)
}

func (b *Bundle) run(ctx context.Context, from, to int, begin func(int, *Bundle) bool) {
	defer b.finishRest() // even if the goroutine exits
	for i := from; i < to; i++ {
		b.next = operation{index: i, ready: b.ready}
		b.next.blocks = begin(i, b)
		b.ops = append(b.ops, b.next)
		if op := &b.ops[len(b.ops)-1]; op.request != nil {
			op.request.operation = op
		} else {
			b.ready <- op
		}
	}
	var timeout <-chan time.Time
	if b.send() {
		timer := time.NewTimer(max(time.Until(b.deadline), 1)) // see lease.TimerDelay
		defer timer.Stop()
		timeout = timer.C
	}
	for range b.ops {
		select {
		case op := <-b.ready:
			b.finishOne(op, ctx.Err() != nil || op.wouldBlock())
		case <-timeout:
			return
		case <-ctx.Done():
			return
		}
	}
}

// send submits the commands that b holds, and reports whether there were any.
func (b *Bundle) send() bool {
	requests := b.unsent
	b.unsent = nil
	if len(requests) > 0 {
		b.client.submitAll(requests)
	}
	return len(requests) > 0
}

// wouldBlock reports whether op, which is ready, needs a goroutine.
func (op *operation) wouldBlock() bool {
	r := op.request
	if r == nil {
		return op.blocks
	}
	return r.result.Err != nil || op.isFinal != nil && !op.isFinal(r.result.Reply)
}

func (b *Bundle) finishOne(op *operation, blocks bool) {
	op.finished = true
	if blocks {
		b.slow.Go(func() { b.finish(op.index) })
	} else {
		b.finish(op.index)
	}
}

// finishRest gives each remaining operation a goroutine, and waits for all.
func (b *Bundle) finishRest() {
	b.send()
	for i := range b.ops {
		if op := &b.ops[i]; !op.finished {
			b.finishOne(op, true)
		}
	}
	b.slow.Wait()
}
