package warlocktest

import (
	"slices"
	"sync"
	"time"

	"github.com/alicebob/miniredis/v2"

	"github.com/warlock-go/warlock/internal/protocol"
)

// handoffs detects grants whose notification has not yet reached the waiter. If
// the clock moved in the meantime, that waiter could time out.
type handoffs struct {
	mu     sync.Mutex
	queued map[string][]string // queued IDs by key, as of the last call to wait
}

// wait blocks until one call has stopped waiting for each grant made since the
// previous call to wait.
func (h *handoffs) wait(server *miniredis.Miniredis, w *waiters) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for key, ids := range h.queued {
		writer, _ := server.Get(key) // a missing key has no holder
		readers, _ := server.ZMembers(protocol.Companion(key, readersSuffix))
		holds := func(id string) bool { return id == writer || slices.Contains(readers, id) }
		if slices.ContainsFunc(ids, holds) {
			// Count all that left the queue: a reader may already have unlocked again.
			queue, _ := server.ZMembers(protocol.Companion(key, ":queue"))
			left := slices.DeleteFunc(ids, func(id string) bool {
				return slices.Contains(queue, id)
			})
			awaitEnded(w, key, len(left))
		}
	}
	h.queued = make(map[string][]string)
	for _, key := range w.resetEnded() {
		h.queued[key], _ = server.ZMembers(protocol.Companion(key, ":queue"))
	}
}

// awaitEnded waits until n waits for key have ended. It gives up after stallTimeout, because a
// grant may go to a call that has already returned, or to a client that w does not count.
func awaitEnded(w *waiters, key string, n int) {
	timeout := time.After(stallTimeout)
	for count, changed := w.get(key); count.ended < n; count, changed = w.get(key) {
		select {
		case <-changed:
		case <-timeout:
			return
		}
	}
}
