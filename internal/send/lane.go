package send

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// A lane leads to one server.
type lane struct {
	direct *direct       // of the client
	server *redis.Client // see route
	alone  alone         // the Pipeline's
	linger time.Duration
	apart  atomic.Bool // a script with the keys of several locks is refused

	mu       sync.Mutex  // guards the following; never held over a call to Redis
	busy     int         // single commands and batches in flight; above 0 if others wait
	inFlight int         // the commands in those
	waiting  []*request  // for the next batch, in the order in which they came
	overdue  *time.Timer // sends requests that have waited for linger; nil: none has waited yet

	slow chan struct{} // is closed within slowAfter; nil: no request has needed it since

	// Requests for which no caller waits. They go along with the next batch, or
	// when there are enough of them for one, or when one has waited for long
	// enough. While there are any, due is armed.
	patient []*request
	due     *time.Timer // ends their wait; nil: none has waited yet
	dueAt   time.Time   // when it does so
}

// A request is a command in a batch. It is made for one call and never used
// again: a channel that outlives its call can be met in another
// testing/synctest bubble, where its use is a fatal error.
type request struct {
	Command
	ctx      context.Context
	result   Result        // the lane's until the request is answered
	later    func(Result)  // called with the answer; nil: a caller waits for it
	answered chan struct{} // closed with the answer; nil if later is not
	slow     chan struct{} // the lane's when the request was enqueued; nil: it was gathered
}

func (l *lane) idle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.busy == 0 && len(l.patient) == 0
}

// enqueue adds c to the next batch. It returns nil if c need not wait: the caller then
// sends the command and calls done after it.
func (l *lane) enqueue(ctx context.Context, c Command) *request {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waiting) == 0 && l.worthSendingLocked(1) {
		l.busy++
		l.inFlight++
		return nil
	}
	r := &request{Command: c, ctx: ctx, answered: make(chan struct{}), slow: l.slowLocked()}
	l.waiting = append(l.waiting, r)
	if l.worthSendingLocked(len(l.waiting)) {
		l.sendLocked(l.takeLocked())
	} else if len(l.waiting) == 1 {
		l.lingerLocked()
	}
	return r
}

// worthSendingLocked reports whether n commands should go now rather than wait for more. They
// may be a few less than those in flight, so that the first softLimit commands each go alone.
func (l *lane) worthSendingLocked(n int) bool {
	return l.busy < softLimit && (l.inFlight-n < softLimit-1 || n >= maxBatch)
}

// slowAfter is the longest time for which a request waits without a timer of its own.
const slowAfter = 100 * time.Millisecond

// slowLocked returns a channel that is closed within slowAfter. Many requests share it.
func (l *lane) slowLocked() chan struct{} {
	if l.slow == nil {
		slow := make(chan struct{})
		l.slow = slow
		time.AfterFunc(slowAfter, func() {
			l.mu.Lock()
			defer l.mu.Unlock()
			close(slow)
			if l.slow == slow {
				l.slow = nil
			}
		})
	}
	return l.slow
}

// await waits for the answer to r. It returns an error if the context of r ends that.
func (l *lane) await(r *request) error {
	if t, ok := r.ctx.(*Timeout); ok && r.slow != nil && time.Until(t.deadline) > slowAfter {
		select { // t cannot expire before r.slow is closed, so it needs no timer until then
		case <-r.answered:
			return nil
		case <-t.cancelled():
		case <-r.slow:
		}
	}
	select {
	case <-r.answered:
		return nil
	case <-r.ctx.Done():
	}
	if l.withdraw(r) {
		return NotSent(r.ctx.Err())
	}
	if _, dated := r.ctx.Deadline(); dated { // the lane keeps r to the end
		return r.ctx.Err()
	}
	<-r.answered
	return nil
}

// withdraw takes r out of those that wait, and reports whether it was one.
func (l *lane) withdraw(r *request) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.Index(l.waiting, r)
	if i >= 0 {
		l.waiting = slices.Delete(l.waiting, i, i+1)
	}
	return i >= 0
}

// enqueueLater lets r wait for others for as long as patience.
func (l *lane) enqueueLater(r *request, patience time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.patient = append(l.patient, r)
	if len(l.patient) >= maxBatch && l.busy < hardLimit {
		l.sendLocked(l.takeLocked())
		return
	}
	if patience <= 0 {
		// Not by a timer: in a synctest bubble under the race detector, Go 1.26 crashes if two
		// goroutines at once set timers that are already due.
		go l.sendPatient()
		return
	}
	if l.due == nil || len(l.patient) == 1 || time.Now().Add(patience).Before(l.dueAt) {
		l.armLocked(patience)
	}
}

// armLocked has sendPatient called after d.
func (l *lane) armLocked(d time.Duration) {
	if l.dueAt = time.Now().Add(d); l.due == nil {
		l.due = time.AfterFunc(d, l.sendPatient)
	} else {
		l.due.Reset(d)
	}
}

// sendPatient sends the requests for which no caller waits. If too many are under
// way, it tries again later: done may have no reason to send them.
func (l *lane) sendPatient() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.patient) > 0 && l.busy < hardLimit {
		l.sendLocked(l.takeLocked())
	}
	if len(l.patient) > 0 {
		l.armLocked(l.linger)
	}
}

// lingerLocked gives the next batch some time to grow.
func (l *lane) lingerLocked() {
	if l.overdue == nil {
		l.overdue = time.AfterFunc(l.linger, l.hurry)
	} else {
		l.overdue.Reset(l.linger)
	}
}

// hurry sends the waiting requests although all that was under way still is.
func (l *lane) hurry() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.waiting) > 0 && l.busy < hardLimit {
		l.sendLocked(l.takeLocked())
	}
	if len(l.waiting) > 0 {
		l.lingerLocked()
	}
}

// done records the end of a single command, or of a batch of so many commands. It sends
// the next batch if that is full or worth sending.
func (l *lane) done(commands int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.busy--
	l.inFlight -= commands
	n := len(l.waiting)
	if n > 0 && l.worthSendingLocked(n) || max(n, len(l.patient)) >= maxBatch {
		l.sendLocked(l.takeLocked())
	}
	if l.busy == 0 { // the next request may come from another synctest bubble
		l.slow = nil
	}
}

// takeLocked returns the next batch: waiting requests, and then patient ones.
func (l *lane) takeLocked() []*request {
	size := maxBatch
	if l.busy >= softLimit { // the server may be stuck, and each request keeps a goroutine
		size = maxJoint
	}
	n := min(len(l.waiting), size)
	batch := l.waiting[:n:n]
	l.waiting = l.waiting[n:]
	if len(l.waiting) == 0 {
		l.waiting = nil
		if l.overdue != nil {
			l.overdue.Stop()
		}
	}
	n = min(len(l.patient), size-n)
	batch = append(batch, l.patient[:n]...)
	l.patient = l.patient[n:]
	if len(l.patient) == 0 {
		l.patient = nil
	}
	return batch
}

// sendLocked sends a batch on a goroutine of its own.
func (l *lane) sendLocked(batch []*request) {
	l.busy++
	l.inFlight += len(batch)
	go l.send(batch)
}

// sendAll sends requests at once, however many are under way.
func (l *lane) sendAll(requests []*request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for batch := range slices.Chunk(requests, maxAtOnce) {
		l.sendLocked(batch)
	}
}

// send sends a batch, and calls done for it. It does not send a request whose
// context has ended. A request that a script has served does not wait for the
// requests that the script has left.
func (l *lane) send(batch []*request) {
	GrowStack()
	left := batch  // not answered yet
	defer func() { // also if a hook ends this goroutine
		l.done(len(batch))
		l.deliver(left, nil)
	}()
	live := make([]*request, 0, len(batch))
	for _, r := range batch {
		if err := r.ctx.Err(); err != nil {
			r.result.Err = NotSent(err)
			continue
		}
		r.result.Err = ErrExited // until there is an answer
		live = append(live, r)
	}
	ctx := context.WithoutCancel(batch[0].ctx)
	for parcels := l.parcels(live); len(parcels) > 0; {
		var more []*parcel
		for i, result := range l.trip(ctx, parcels) {
			more = append(more, parcels[i].deal(l, result)...)
		}
		if parcels = more; len(more) > 0 {
			left = l.deliver(left, more)
		}
	}
}

// trip sends parcels together, and returns their results.
func (l *lane) trip(ctx context.Context, parcels []*parcel) (results []Result) {
	d, commands := l.direct, make([]Command, len(parcels))
	var copies []*ReplicaWait
	for i, p := range parcels {
		commands[i] = p.command()
		for _, r := range p.requests {
			copies = append(copies, r.ReplicaWait.list()...)
		}
	}
	_ = d.roundTrip(ctx, func(ctx context.Context) error {
		switch renews := parcels[0].requests[0].later != nil; {
		case len(copies) > 0 && d.cluster != nil:
			results = d.pipelineToNode(ctx, l.server, commands, copies)
		case len(copies) == 0 && renews && mustDial(l.server):
			results = d.processWhileDialing(ctx, commands)
		default:
			results = d.pipeline(ctx, d.client, commands, copies)
		}
		return results[0].Err
	})
	return results
}

// deliver passes on the answers to requests, and follows requests to other
// servers. It leaves out the requests of more, and returns them.
func (l *lane) deliver(requests []*request, more []*parcel) (left []*request) {
	waits := make(map[*request]bool)
	for _, p := range more {
		for _, r := range p.requests {
			waits[r] = true
		}
	}
	for _, r := range requests {
		switch {
		case waits[r]:
			left = append(left, r)
		case r.later == nil:
			close(r.answered)
		case l.redirected(r):
			go callSend(func() Result { return l.alone(r.ctx, r.Command) }, r.later)
		default:
			r.later(r.result)
		}
	}
	return left
}

// redirected reports whether the server has named another server for r, which
// a pipeline with a WAIT does not follow. If r failed for another reason, the
// client looks up anew which server has its slot.
func (l *lane) redirected(r *request) bool {
	_, moved := redis.IsMovedError(r.result.Err)
	if l.direct.cluster != nil && r.result.Err != nil && !moved {
		l.direct.cluster.ReloadState(r.ctx)
	}
	return moved
}
