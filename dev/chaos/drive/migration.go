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

// reportOneKey reports q, the completed request that extends key. A renewal that needs two
// requests is reported as unknown after the first, and again if the second succeeds.
func (h *Hook) reportOneKey(key string, q *checker.Request) {
	h.shares.mu.Lock()
	defer h.shares.mu.Unlock()
	switch {
	case q.ID == "warlock:readers" || q.ID == "warlock:permits":
		if q.Outcome == checker.Yes {
			h.completeSharesLocked(q)
		}
	case q.Outcome == checker.Yes && strings.HasSuffix(key, readersSuffix):
		h.shares.requests = append(h.shares.requests, *q)
		q.Outcome = checker.Unknown
		h.report(q)
	default:
		h.report(q)
	}
}

// completeSharesLocked reports each half-done renewal that marker has made the lock's key outlast.
func (h *Hook) completeSharesLocked(marker *checker.Request) {
	var rest []checker.Request
	for _, q := range h.shares.requests {
		if q.Key != marker.Key || q.Sent.Add(q.TTL) > marker.Sent.Add(marker.TTL) {
			rest = append(rest, q)
			continue
		}
		q.Replied = marker.Replied
		h.report(&q)
	}
	h.shares.requests = rest
}
