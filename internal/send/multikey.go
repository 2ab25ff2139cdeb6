package send

import (
	"slices"

	"github.com/redis/go-redis/v9"
)

// A MultiKey is a script that does the work of several commands in one call. That
// saves a third of the server's time, and makes 256 busy keys 30 to 40% faster.
//
// For each command, the script takes the command's first Keys keys and first Args
// arguments, and adds Replies elements to its reply. The command gets that element,
// or a slice if there are several. They are all 0 if the script skipped it. A command
// has the same effect as if sent alone, or none. If the script skips a command or
// fails, the command is sent again on its own.
//
// A proxy may route the script by its first key alone, so the script must skip any
// command whose keys it cannot show to belong on its server.
type MultiKey struct {
	Hash, Source        any
	Keys, Args, Replies int

	// Tag returns the part of key that determines its cluster slot.
	Tag func(key string) string
}

// A skipped command takes a second round trip, and with new locks or behind a
// sharding proxy most are skipped. So a nodeQueue only uses a MultiKey while that
// has credit. Each command earns 1, and 1 more if the MultiKey serves it. A skipped
// one costs skipCost, so in the long run at most one command in 8 is skipped, and
// one in 16 if the MultiKey serves none.
const (
	skipCost  = 16
	maxCredit = 1024 * skipCost // enough for a burst of new locks

	rejectionCost = 1 << 30 // the server or a proxy rejects the keys of several locks
)

// earnLocked adds n to the credit of m, which is 0 at first.
func (q *nodeQueue) earnLocked(m *MultiKey, n int) {
	q.credits[m] = min(q.credits[m]+int64(n), maxCredit)
}

// A batchItem is one command on the wire: a single request, or a MultiKey call
// for several.
type batchItem struct {
	requests []*request
	multiKey *MultiKey // nil for a single request
	bySource bool      // send the script's source instead of its hash
}

// pack turns requests into batch items, merging them into MultiKey calls where
// possible.
func (q *nodeQueue) pack(requests []*request) (all []*batchItem) {
	q.mu.Lock()
	defer q.mu.Unlock()
	groups := make(map[mergeKey]*batchItem)
	for _, r := range requests {
		g := q.mergeKeyLocked(r)
		item := groups[g]
		if g == (mergeKey{}) || item == nil || len(item.requests) == maxMultiKey {
			item = &batchItem{multiKey: g.multiKey}
			groups[g] = item
			all = append(all, item)
		}
		item.requests = append(item.requests, r)
	}
	for _, item := range all {
		q.earnLocked(item.requests[0].MultiKey, len(item.requests))
		if len(item.requests) == 1 {
			item.multiKey = nil
		} else {
			item.bySource = q.direct.FirstRun(item.multiKey.Hash)
		}
	}
	return all
}

// Requests with the same non-zero mergeKey can share a batchItem.
type mergeKey struct {
	multiKey *MultiKey
	tag      string
}

func (q *nodeQueue) mergeKeyLocked(r *request) mergeKey {
	if r.MultiKey == nil || q.credits[r.MultiKey] <= 0 {
		return mergeKey{}
	}
	if q.direct.cluster != nil {
		return mergeKey{r.MultiKey, r.MultiKey.Tag(q.direct.asSent(r.key()))}
	}
	return mergeKey{multiKey: r.MultiKey}
}

// command returns the command to send. Retries are left to the callers, not to
// go-redis.
func (item *batchItem) command() Command {
	if item.multiKey == nil {
		c := item.requests[0].Command
		c.noRetry = true
		c.requests = item.requests
		return c
	}
	m := item.multiKey
	n := len(item.requests)
	c := Command{
		Script: m.Hash, Retry: item.requests[0].Retry, noRetry: true, requests: item.requests,
		Keys: make([]any, 0, n*m.Keys), Args: make([]any, 0, n*m.Args),
	}
	if item.bySource {
		c.Script, c.BySource = m.Source, true
	}
	for _, r := range item.requests {
		c.Keys = append(c.Keys, r.Keys[:m.Keys]...)
		c.Args = append(c.Args, r.Args[:m.Args]...)
		c.OverdueAfter = min(c.overdueAfter(), r.overdueAfter())
	}
	return c
}

// distribute stores each request's share of result. It returns the items still
// to be sent, for requests that the MultiKey script did not handle.
func (item *batchItem) distribute(q *nodeQueue, result Result) (more []*batchItem) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if result.First != nil {
		result = *result.First
		for _, r := range item.requests {
			r.repeated = true
		}
	}
	switch err := result.Err; {
	case item.multiKey != nil && !item.bySource && NeedsSource(err):
		return []*batchItem{{multiKey: item.multiKey, requests: item.requests, bySource: true}}
	case err == nil && result.Reply == nil && anyObsolete(item.requests): // see processEach
		return []*batchItem{item}
	case item.multiKey == nil || IsUnanswered(err) || IsStillReadOnly(err):
		for _, r := range item.requests {
			r.result = result
		}
		return nil
	case redis.HasErrorPrefix(err, "CROSSSLOT") || redis.HasErrorPrefix(err, "bad lua script"):
		q.earnLocked(item.multiKey, -rejectionCost)
	}
	for i, r := range item.requests {
		if reply := item.replyTo(i, result.Reply); reply != nil {
			r.result = Result{Reply: reply}
			continue
		}
		more = append(more, &batchItem{requests: []*request{r}})
	}
	q.earnLocked(item.multiKey, len(item.requests)-len(more)-skipCost*len(more))
	return more
}

// dropObsolete removes the obsolete requests from item, and reports whether none is left.
func (item *batchItem) dropObsolete() (empty bool) {
	// An earlier Command shares the slice.
	item.requests = slices.DeleteFunc(slices.Clone(item.requests), (*request).isObsolete)
	return len(item.requests) == 0
}

// replyTo returns the part of a MultiKey's reply for request i, or nil if that was not served.
func (item *batchItem) replyTo(i int, reply any) any {
	all, _ := reply.([]any)
	n := item.multiKey.Replies
	if len(all) != n*len(item.requests) {
		return nil
	}
	part := all[n*i : n*(i+1)]
	switch {
	case !slices.ContainsFunc(part, isSet):
		return nil
	case n == 1:
		return part[0]
	}
	return part
}

// isSet reports whether an element of a MultiKey's reply is a string, or a number other than 0.
func isSet(element any) bool {
	switch element := element.(type) {
	case int64:
		return element != 0
	case string:
		return true
	}
	return false
}
