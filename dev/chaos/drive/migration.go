package drive

import (
	"strings"
	"sync"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// In a migrating slot, the library renews a lease one key at a time. A writer's lease needs one
// request. A reader's or a permit's needs two: the first extends its ID in the set of readers, and
// the second extends the lock's key, whose value is a marker and not an ID.

const readersSuffix = "}:readers"

// halfRenewed holds the renewals of readers and permits that still lack their second request.
type halfRenewed struct {
	mu       sync.Mutex
	requests []checker.Request
}

// oneKey returns the request for a call of renewkey.lua, or nil if it extends the fence.
func (h *Hook) oneKey(name any, args []any) *checker.Request {
	key, ttl, id := name.(string), args[0], args[1]
	if id == "" {
		return nil
	}
	if tag, isReaders := strings.CutSuffix(key, readersSuffix); isReaders {
		key = strings.TrimPrefix(tag, "warlock:{")
	}
	return h.request(checker.Renew, key, []any{id, ttl})
}

// isFirstHalf reports whether c is the first of the two requests. The library ignores its WAIT,
// because that of the second covers both.
func (c call) isFirstHalf() bool {
	return c.script.OneKey && strings.HasSuffix(c.cmd.Args()[firstKey].(string), readersSuffix)
}

// reportOneKey reports q, the completed request of c. A renewal that needs two requests is
// reported as unknown after the first, and again when the lock's key may have been extended.
func (h *Hook) reportOneKey(c call, q *checker.Request) {
	h.shares.mu.Lock()
	defer h.shares.mu.Unlock()
	switch {
	case q.ID == "warlock:readers" || q.ID == "warlock:permits":
		if q.Outcome != checker.No {
			h.reportSecondHalfLocked(q)
		}
	case c.isFirstHalf() && q.Outcome == checker.Yes:
		h.shares.requests = append(h.shares.requests, *q)
		q.Outcome = checker.Unknown
		h.report(q)
	default:
		h.report(q)
	}
}

// reportSecondHalfLocked reports the outcome of second for each half-done renewal of the same
// lock, if second extends the lock's key at least as far as that renewal asked. second has no ID,
// and may belong to another renewal. So a renewal is kept until it succeeds or must have expired.
func (h *Hook) reportSecondHalfLocked(second *checker.Request) {
	var rest []checker.Request
	for _, q := range h.shares.requests {
		if q.Replied.Add(q.TTL) < second.Sent {
			continue
		}
		covered := q.Key == second.Key && q.Sent.Add(q.TTL) <= second.Sent.Add(second.TTL)
		if !covered || second.Outcome != checker.Yes {
			rest = append(rest, q)
		}
		if covered {
			q.Replied, q.Outcome, q.MayRunLate = second.Replied, second.Outcome, second.MayRunLate
			h.report(&q)
		}
	}
	h.shares.requests = rest
}
