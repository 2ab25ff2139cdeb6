package quorum

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/protocol"
)

// An epochReply is the result of reading or writing one server's epoch.
type epochReply struct {
	server *server
	info   protocol.ServerInfo
	err    error
}

// readEpochs reads the epochs of some servers. The result is indexed by server.
//
// Once a majority has replied or failed, the rest may be frozen, so it only waits as long again,
// and at most maxReplyTimeout. But it waits until the rest are overdue if it needs them for a
// majority, or if the quorum seems new: one may know that the others were emptied, and one that
// misses the bootstrap starts in quarantine.
func (q *Quorum) readEpochs(
	ctx context.Context, servers []*server, timeout time.Duration,
) []epochReply {
	replies := slices.Repeat([]epochReply{{err: errNotSent}}, len(q.servers))
	overdue := min(timeout, minorityTimeout)
	out := make(chan epochReply, len(servers))
	for _, s := range servers {
		go q.readOne(ctx, s, overdue, out)
		replies[s.index].err = errReplyTimeout
	}
	began := time.Now()
	end := time.After(timeout)
	good := 0
	shortened := false
	for i := range servers {
		select {
		case f := <-out:
			replies[f.server.index] = f
			if f.err == nil {
				good++
			}
		case <-end:
			return replies
		case <-ctx.Done():
			return replies
		}
		if !shortened && i+1 >= q.majority {
			took := time.Since(began)
			left := min(minReplyTimeout+took, maxReplyTimeout)
			shortened = good >= q.majority && !q.isNewQuorum(replies)
			if !shortened {
				left = max(left, overdue-took)
			}
			end = time.After(left)
		}
	}
	return replies
}

// isNewQuorum reports whether this process should write the servers' first epochs.
func (q *Quorum) isNewQuorum(replies []epochReply) bool {
	return !q.persistent && !q.bootstrapped.Load() && noEpochs(replies)
}

// readOne reads the epoch of s and sends the result on out. The read is overdue after timeout.
func (q *Quorum) readOne(
	ctx context.Context, s *server, timeout time.Duration, out chan<- epochReply,
) {
	var info protocol.ServerInfo
	ctx = context.WithoutCancel(ctx) // leave it to the client's timeouts, which count against s
	err := s.do(ctx, timeout, func(ctx context.Context) (err error) {
		info, err = q.readEpoch(ctx, s)
		return err
	})
	out <- epochReply{server: s, info: info, err: err}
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

// rereadOthers returns a copy of replies, with new ones from the servers other than s that
// had replied. The old ones may be from before s lost its data, and lack the TTL of a lease
// that it had by then.
func (q *Quorum) rereadOthers(ctx context.Context, s *server, replies []epochReply) []epochReply {
	others := slices.DeleteFunc(slices.Clone(q.servers), func(other *server) bool {
		return other == s || replies[other.index].err != nil
	})
	fresh := q.readEpochs(ctx, others, maxReplyTimeout)
	fresh[s.index] = replies[s.index]
	return fresh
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
