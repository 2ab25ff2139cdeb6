package send

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
)

// go-redis cannot be interrupted while it reads a reply. A deadline would stop it, but it then
// closes the connection and shows an error to the hooks, although Redis may only have paused.
// So a call of the client runs on a goroutine of its own, and the caller watches it:
//
//   - At the context's deadline the caller returns, and leaves the call running.
//   - Once the call is overdue, the caller reports it to the server's poolCheck. If that finds
//     the pool stale, the caller sends a copy, and takes the first reply. It never gives up on the
//     original, so a Redis that is merely slow still gets its answer through.
//   - If the call loses its connection, the caller sends a copy too: see disconnect.go.
//
// The one exception is in unwatched.go.

const (
	// defaultOverdueAfter is how long a reply may take before it is overdue.
	defaultOverdueAfter = 500 * time.Millisecond

	// retryOverdueAfter replaces it if the client's last command had no reply.
	retryOverdueAfter = 100 * time.Millisecond

	// maxSends bounds the connections that one watched call can block.
	maxSends = 3
)

// A sendCall makes one call of the client. It returns a result for each command.
type sendCall func(context.Context) []Result

// A watchedCall describes what a watch sends.
type watchedCall struct {
	commands     []Command
	first, again sendCall      // again sends the copies
	pool         poolKind      // the one that they normally use
	blocks       time.Duration // how long the server may hold the replies back

	unwatched unwatchedSend // if it has failed, it takes the place of first
}

// A watch is the wait for one call and its copies. It belongs to the caller's goroutine.
type watch struct {
	direct       *direct
	commands     []Command
	pool         poolKind
	deadline     time.Time     // or zero
	overdueAfter time.Duration // for the latest send

	outcomes chan outcome // has room for all sends that run at once
	sends    int
	resends  int        // how many of them follow a disconnect
	drained  chan error // the result of the drain before the next of those, or nil
	running  int
	report   overdueCall // describes the latest send
	check    *poolCheck  // which has the report, or nil
}

// An outcome is the end of one send.
type outcome struct {
	results []Result // nil if a hook has exited the goroutine
	took    time.Duration
}

// watch sends call, and returns a result for each of its commands.
func (d *direct) watch(ctx context.Context, call watchedCall) []Result {
	if d.single == nil && d.cluster == nil { // its connections are out of sight
		return call.first(ctx)
	}
	commands := call.commands
	w := &watch{direct: d, commands: commands, pool: call.pool}
	w.outcomes = make(chan outcome, maxSends)
	w.deadline = d.deadlineOf(ctx)
	if !w.deadline.IsZero() {
		ctx = outlasting(ctx, w.deadline)
	}
	w.overdueAfter = call.blocks + d.overdueAfter(commands)
	if u := call.unwatched; u.result.Err != nil {
		w.countSend(u.sent)
		w.outcomes <- outcome{results: []Result{u.result}}
	} else {
		w.start(ctx, call.first)
	}
	o := w.await(ctx, call.again)
	w.end(o)
	if o.results == nil {
		runtime.Goexit() // as if the hook had run on this goroutine
	}
	if call.blocks == 0 && !IsUnanswered(o.results[0].Err) {
		d.latency.Store(int64(o.took))
	}
	if w.sends > 1 {
		markRepeated(commands, o.results)
	}
	return o.results
}

func (c *Command) overdueAfter() time.Duration {
	return cmp.Or(c.OverdueAfter, defaultOverdueAfter)
}

// overdueAfter returns how long it takes until a call with commands is overdue.
func (d *direct) overdueAfter(commands []Command) time.Duration {
	overdueAfter := leastOverdueAfter(commands)
	if d.replyState.Load() == repliedEarlier {
		overdueAfter = min(overdueAfter, retryOverdueAfter)
	}
	return overdueAfter
}

func leastOverdueAfter(commands []Command) time.Duration {
	overdueAfter := defaultOverdueAfter
	for i := range commands {
		overdueAfter = min(overdueAfter, commands[i].overdueAfter())
	}
	return overdueAfter
}

// markRepeated changes the results of commands that were sent more than once. A caller who must
// know of that gets errRepeated.
func markRepeated(commands []Command, results []Result) {
	for i := range commands {
		if commands[i].Retry == Once {
			results[i] = results[i].Repeated()
		}
	}
}

func (w *watch) countSend(sent time.Time) {
	w.sends++
	w.running++
	w.report.sent = sent
}

// start runs send on a new goroutine.
func (w *watch) start(ctx context.Context, send sendCall) {
	sent := time.Now()
	w.countSend(sent)
	go func() {
		GrowStack()
		var results []Result
		defer func() { w.outcomes <- outcome{results: results, took: time.Since(sent)} }()
		results = send(ctx)
	}()
}

// startCopy is like start for a copy, which gets twice as long for its reply.
func (w *watch) startCopy(ctx context.Context, send sendCall) {
	w.drained = nil // a sweep may have overtaken the drain
	w.withdrawReport()
	w.overdueAfter *= 2
	w.start(ctx, send)
}

// await returns the first outcome that has a reply, or else the last one. It fails at the
// deadline, or if a copy is due that some caller no longer wants: that one may already have
// released its ID for the last time.
func (w *watch) await(ctx context.Context, again sendCall) outcome {
	timer := time.NewTimer(w.untilDeadline(w.overdueAfter))
	defer timer.Stop()
	for copyDue := false; ; {
		select {
		case o := <-w.outcomes:
			if final := w.onOutcome(ctx, o); final {
				return o
			}
			continue
		case err := <-w.drained:
			if err != nil {
				w.sends++ // the PING has failed in place of the copy
				return outcome{results: failAll(w.commands, err)}
			}
			w.drained = nil
			copyDue = true
		case <-w.report.resend:
			w.report.resend = nil
			copyDue = true
		case <-timer.C:
		}
		switch {
		case !w.deadline.IsZero() && !time.Now().Before(w.deadline):
			return outcome{results: failAll(w.commands, context.DeadlineExceeded)}
		case !copyDue:
			timer.Reset(w.untilDeadline(w.reportOverdue()))
		case ctx.Err() != nil || slices.ContainsFunc(w.commands, Command.unwanted):
			return outcome{results: failAll(w.commands, errRepeated)}
		case w.check != nil && !w.check.room.mayStart():
			timer.Reset(w.untilDeadline(startInterval))
		default:
			copyDue = false
			w.startCopy(ctx, again)
			timer.Reset(w.untilDeadline(w.overdueAfter))
		}
	}
}

// suspect returns the poolCheck of the call's server if o has cost a connection, or else nil.
func (w *watch) suspect(o outcome) *poolCheck {
	if o.results == nil || !isConnFailure(o.results[0].Err) {
		return nil
	}
	server := w.direct.serverOf(w.commands[0].key())
	if server == nil {
		return nil
	}
	check := w.direct.checks.of(server)
	if !check.disconnects.anySince(server, w.report.sent) {
		return nil
	}
	return check
}

// onOutcome handles the end of a send, and reports whether the call ends with it.
func (w *watch) onOutcome(ctx context.Context, o outcome) (final bool) {
	w.running--
	if o.results == nil || !isSilence(o.results[0].Err) {
		return true
	}
	if w.running > 0 {
		return false
	}
	check := w.suspect(o)
	if check == nil || !isDisconnect(o.results[0].Err) {
		return true
	}
	resend := check.disconnects.record(w.resends)
	if resend {
		w.prepareResend(ctx, check.server)
	}
	return !resend
}

// prepareResend starts to drain the pool. The call may become overdue meanwhile, if a PING hangs.
func (w *watch) prepareResend(ctx context.Context, server *redis.Client) {
	kinds := []poolKind{w.pool}
	if w.resends > 0 { // the client may use the other pool, as an AutoPipeliner does
		kinds = []poolKind{w.pool.other(), w.pool}
	}
	w.resends++
	drained := make(chan error, 1)
	w.drained = drained
	go func() {
		defer close(drained)
		for _, kind := range kinds {
			if err := drain(ctx, server, kind); err != nil {
				drained <- err
				return
			}
		}
	}()
}

// isSilence reports whether err leaves hope that another send gets a reply.
func isSilence(err error) bool { return IsUnanswered(err) && !IsHookFailure(err) }

// untilDeadline returns d, or the time until the deadline if that is less. It is positive:
// see nodeQueue.flushWithinLocked.
func (w *watch) untilDeadline(d time.Duration) time.Duration {
	if !w.deadline.IsZero() {
		d = min(d, time.Until(w.deadline))
	}
	return max(d, time.Nanosecond)
}

// reportOverdue has the pool checked. It returns when to ask again.
func (w *watch) reportOverdue() time.Duration {
	key := w.commands[0].key()
	server := w.direct.serverOf(key)
	if server == nil || w.sends-w.resends == maxSends {
		return maxCheckInterval
	}
	if w.check == nil {
		w.report.key = w.direct.keyOnServer(key)
		w.report.resend = make(chan struct{})
		w.check = w.direct.checks.of(server)
		w.check.add(&w.report)
	}
	return w.check.runIfDue(&w.report, leastOverdueAfter(w.commands))
}

func (w *watch) withdrawReport() {
	if w.check != nil {
		w.check.remove(&w.report)
		w.check = nil
		w.report.resend = nil
	}
}

// end finishes the watch, whose caller returns with last.
//
// If the call has lost its connection, its report stays for a while. The client's timeout may be
// too short for a check, and would otherwise use up a lease's attempts on one connection each.
func (w *watch) end(last outcome) {
	switch {
	case w.running > 0:
		w.withdrawReport()
		go w.awaitAbandoned(w.direct.abandoned.add(w.commands))
	case w.suspect(last) != nil:
		w.reportOverdue()
		time.AfterFunc(maxCheckInterval, w.withdrawReport)
	default:
		w.withdrawReport()
	}
}

// awaitAbandoned waits for the sends that the caller has left running.
func (w *watch) awaitAbandoned(call *abandonedCall) {
	for range w.running {
		<-w.outcomes
	}
	w.direct.abandoned.finish(call)
}
