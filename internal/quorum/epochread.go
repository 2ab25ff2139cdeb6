package quorum

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// An epochReply is the result of reading or writing one server's epoch.
type epochReply struct {
	server *server
	info   protocol.ServerInfo
	err    error
}

// An epochRead is a concurrent read of some servers' epochs.
type epochRead struct {
	began, deadline time.Time
	arrived         chan epochReply
	pending         int          // replies not yet taken from arrived
	good            int          // replies without an error
	replies         []epochReply // indexed by server

	poll   <-chan time.Time // nil unless a poll is scheduled or in flight; see bootstrapPoll
	polled chan epochReply  // the reply to the one poll in flight
}

// readEpochs reads the epochs of some servers. The result is indexed by server.
func (q *Quorum) readEpochs(
	ctx context.Context, servers []*server, timeout time.Duration,
) []epochReply {
	r := q.startRead(ctx, servers, timeout)
	q.awaitRead(ctx, r)
	return r.replies
}

// readOrResume is like readEpochs. But if ctx ends while a new quorum waits for a minority,
// it leaves the read to the next sync, which would otherwise start that wait over.
func (q *Quorum) readOrResume(
	ctx context.Context, servers []*server, timeout time.Duration,
) ([]epochReply, error) {
	r := q.unfinishedRead.Swap(nil)
	if r == nil || r.outdated() {
		r = q.startRead(ctx, servers, timeout)
	}
	q.awaitRead(ctx, r)
	if ctx.Err() != nil && r.pending > 0 && r.good >= q.majority && q.isNewQuorum(r.replies) {
		q.unfinishedRead.Store(r)
		return nil, ctx.Err()
	}
	return r.replies, nil
}

// outdated reports whether a server that r waits for has replied, or r's time is up.
// Past silence is no evidence that a quorum is new.
func (r *epochRead) outdated() bool {
	return len(r.arrived) > 0 || time.Now().After(r.deadline)
}

func (q *Quorum) startRead(
	ctx context.Context, servers []*server, timeout time.Duration,
) *epochRead {
	now := time.Now()
	r := &epochRead{
		began:    now,
		deadline: now.Add(timeout),
		arrived:  make(chan epochReply, len(servers)),
		pending:  len(servers),
		replies:  make([]epochReply, len(q.servers)),
		polled:   make(chan epochReply, 1),
	}
	for i := range r.replies {
		r.replies[i].err = errNotSent
	}
	for _, s := range servers {
		go q.readOne(ctx, s, timeout, r.arrived)
		r.replies[s.index].err = errReplyTimeout
	}
	return r
}

// bootstrapTimeout is how long a quorum that seems new waits for its remaining servers.
// One of them may know that the others were emptied, so a shorter wait is less safe.
// Besides, a server that misses the bootstrap starts in quarantine.
const bootstrapTimeout = 1500 * time.Millisecond

// bootstrapPoll is how often one server is read again during that wait, because another
// process may finish the bootstrap first.
const bootstrapPoll = 100 * time.Millisecond

// awaitRead collects the replies to r. Once a majority has replied, it only waits as long
// again, because the rest may be frozen. A new quorum waits for bootstrapTimeout instead.
func (q *Quorum) awaitRead(ctx context.Context, r *epochRead) {
	shortened := false
	for r.pending > 0 {
		select {
		case f := <-r.arrived:
			r.pending--
			r.replies[f.server.index] = f
			if f.err == nil {
				r.good++
			}
		case <-r.poll:
			i := slices.IndexFunc(r.replies, epochReply.lacksEpoch)
			go q.readOne(ctx, q.servers[i], maxReplyTimeout, r.polled)
		case f := <-r.polled:
			r.poll = nil
			if f.hasEpoch() && !shortened { // the replies so far are outdated
				q.bootstrapped.Store(true)
				*r = *q.startRead(ctx, q.servers, maxReplyTimeout)
			}
		case <-time.After(time.Until(r.deadline)):
			return
		case <-ctx.Done():
			return
		}
		if shortened || r.good < q.majority {
			continue
		}
		if q.isNewQuorum(r.replies) {
			r.deadline = r.began.Add(bootstrapTimeout)
			if r.poll == nil {
				r.poll = time.After(bootstrapPoll)
			}
		} else {
			r.deadline = time.Now().Add(minReplyTimeout + time.Since(r.began))
			shortened = true
		}
	}
}

// isNewQuorum reports whether this process should write the servers' first epochs.
func (q *Quorum) isNewQuorum(replies []epochReply) bool {
	return !q.persistent && !q.bootstrapped.Load() && noEpochs(replies)
}

// readOne reads the epoch of s and sends the result on out.
func (q *Quorum) readOne(
	ctx context.Context, s *server, timeout time.Duration, out chan<- epochReply,
) {
	var info protocol.ServerInfo
	ctx = context.WithoutCancel(ctx) // leave it to the client's timeouts, which count against s
	send.Finally(func() error {
		return s.do(ctx, timeout, func(ctx context.Context) (err error) {
			info, err = q.readEpoch(ctx, s)
			return err
		})
	}, func(err error) { out <- epochReply{s, info, err} })
}

// readRemaining reads the epochs of the servers that have not been tried yet.
func (q *Quorum) readRemaining(ctx context.Context, replies []epochReply, timeout time.Duration) {
	var rest []*server
	for _, s := range q.servers {
		if errors.Is(replies[s.index].err, errNotSent) && s.skipReason() == nil {
			rest = append(rest, s)
		}
	}
	for i, f := range q.readEpochs(ctx, rest, timeout) {
		if !errors.Is(f.err, errNotSent) {
			replies[i] = f
		}
	}
}

// rereadMissing briefly polls the servers that lack an epoch while others have
// one, because another process may be bootstrapping the quorum right now.
func (q *Quorum) rereadMissing(ctx context.Context, replies []epochReply, timeout time.Duration) {
	var pauses backoff.Backoff
	for range bootstrapRetries {
		mixed := slices.ContainsFunc(replies, epochReply.lacksEpoch) &&
			slices.ContainsFunc(replies, epochReply.hasEpoch)
		if !mixed || !backoff.Sleep(ctx, pauses.Next()) {
			return
		}
		for i, s := range q.servers {
			if replies[i].lacksEpoch() {
				replies[i] = q.readEpochs(ctx, []*server{s}, timeout)[i]
			}
		}
	}
}

// bootstrapRetries take 63 ms, longer than writing the first epoch to all servers.
const bootstrapRetries = 6

// hasEpoch reports whether the server replied without an error and has an epoch.
func (f epochReply) hasEpoch() bool { return f.err == nil && f.info.Epoch != (protocol.Epoch{}) }

// lacksEpoch reports whether the server replied without an error and has no epoch.
func (f epochReply) lacksEpoch() bool { return f.err == nil && f.info.Epoch == (protocol.Epoch{}) }

// noEpochs reports whether none of the servers that replied has an epoch. That includes a
// server that hides its run ID, whose reply comes with an error.
func noEpochs(replies []epochReply) bool {
	return !slices.ContainsFunc(replies, func(f epochReply) bool {
		return f.info.Epoch != (protocol.Epoch{})
	})
}

const errNotSent = localError("no request was sent")
