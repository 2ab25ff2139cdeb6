package send

import "github.com/redis/go-redis/v9"

// A MultiKey is a script that does the work of several commands in one call. That
// saves a third of the server's time, and makes 256 busy keys 30 to 40% faster.
//
// For each command, the script takes the command's first Keys keys, and Args
// arguments: the name of its MultiKeyOp, then its own arguments, truncated or
// padded with empty strings.
//
// The reply has one integer per command: the command's reply, or 0 if the script
// skipped it. A command either has the same effect as if sent alone, or none.
type MultiKey struct {
	Hash, Source any
	Keys, Args   int

	// Tag returns the part of key that determines its cluster slot.
	Tag func(key string) string
}

// A MultiKeyOp names the operation of a MultiKey that can replace a command.
type MultiKeyOp struct {
	Script *MultiKey
	Name   any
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
	groups := make(map[mergeKey]*batchItem)
	for _, r := range requests {
		g := q.mergeKeyOf(r)
		item := groups[g]
		if g == (mergeKey{}) || item == nil || len(item.requests) == maxMultiKey {
			item = &batchItem{multiKey: g.multiKey}
			groups[g] = item
			all = append(all, item)
		}
		item.requests = append(item.requests, r)
	}
	for _, item := range all {
		if len(item.requests) == 1 {
			item.multiKey = nil
		} else {
			item.bySource = q.direct.firstRun(item.multiKey.Hash)
		}
	}
	return all
}

// Requests with the same non-zero mergeKey can share a batchItem.
type mergeKey struct {
	multiKey *MultiKey
	tag      string
}

func (q *nodeQueue) mergeKeyOf(r *request) mergeKey {
	if r.MultiKeyOp == nil || q.noMultiKey.Load() {
		return mergeKey{}
	}
	if q.direct.cluster != nil {
		return mergeKey{r.MultiKeyOp.Script, r.MultiKeyOp.Script.Tag(q.direct.asSent(r.key()))}
	}
	return mergeKey{multiKey: r.MultiKeyOp.Script}
}

// command returns the command to send. Retries are left to the callers, not to
// go-redis.
func (item *batchItem) command() Command {
	if item.multiKey == nil {
		c := item.requests[0].Command
		c.Retry = Once
		return c
	}
	j, n := item.multiKey, len(item.requests)
	c := Command{
		Script: j.Hash, Retry: Once,
		Keys: make([]any, 0, n*j.Keys), Args: make([]any, 0, n*j.Args),
	}
	if item.bySource {
		c.Script, c.BySource = j.Source, true
	}
	for i, r := range item.requests {
		c.Keys = append(c.Keys, r.Keys[:j.Keys]...)
		c.Args = append(append(c.Args, r.MultiKeyOp.Name), r.Args[:min(len(r.Args), j.Args-1)]...)
		for len(c.Args) < (i+1)*j.Args {
			c.Args = append(c.Args, "")
		}
	}
	return c
}

// distribute stores each request's share of result. It returns the items still
// to be sent, for requests that the MultiKey script did not handle.
func (item *batchItem) distribute(q *nodeQueue, result Result) (more []*batchItem) {
	switch err := result.Err; {
	case item.multiKey == nil || IsUnanswered(err):
		for _, r := range item.requests {
			r.result = result
		}
		return nil
	case err != nil && redis.HasErrorPrefix(err, "NOSCRIPT") && !item.bySource:
		return []*batchItem{{multiKey: item.multiKey, requests: item.requests, bySource: true}}
	case rejectsMultiKey(err):
		q.noMultiKey.Store(true)
	}
	replies, _ := result.Reply.([]any)
	for i, r := range item.requests {
		if len(replies) == len(item.requests) {
			if reply, _ := replies[i].(int64); reply != 0 {
				r.result = Result{Reply: replies[i]}
				continue
			}
		}
		more = append(more, &batchItem{requests: []*request{r}})
	}
	return more
}

// rejectsMultiKey reports whether err means that the server, or a proxy,
// rejects scripts with the keys of several locks.
func rejectsMultiKey(err error) bool {
	return err != nil &&
		(redis.HasErrorPrefix(err, "CROSSSLOT") || redis.HasErrorPrefix(err, "bad lua script"))
}
