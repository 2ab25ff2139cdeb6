package send

import (
	"context"
	"fmt"
	"strings"

	"github.com/redis/go-redis/v9"
)

// go-redis has no key prefix option, so programs add a prefix with a hook. That
// is safe as long as each command passes through the hook exactly once. This
// file handles the cases where the library needs to know what the hook does.

// An UnsafeClientError reports that a command was not sent because this client
// cannot send it safely. It is permanent.
type UnsafeClientError struct{ Problem, Advice string }

func (r UnsafeClientError) Error() string { return r.Problem }

var (
	errNodesSkipHooks = UnsafeClientError{
		"the ClusterClient rewrites keys, and WAIT has to go through the client of one node, " +
			"which does not",
		"with WithReplicas on a Cluster, put the prefix into the lock's key, " +
			"and use a client without that hook",
	}
	errPipelinesSkipHooks = UnsafeClientError{
		"the client rewrites the keys of single commands, but not those in pipelines, " +
			"which WithReplicas needs",
		"rewrite keys in ProcessPipelineHook too",
	}
)

// A rewrite is a sample of what a client's hooks did to a key.
type rewrite struct{ key, sent string }

// changes reports whether r shows that hooks rewrite keys.
func (r *rewrite) changes() bool { return r != nil && r.sent != r.key }

// recordRewrite records what the hooks did to key, the first key of cmd. The
// first sample that shows a change is kept.
func (d *direct) recordRewrite(key string, cmd redis.Cmder) {
	old := d.rewrite.Load()
	if sent := firstKeyOf(cmd); old == nil || !old.changes() && sent != key {
		d.rewrite.CompareAndSwap(old, &rewrite{key: key, sent: sent})
	}
}

// firstKeyOf returns the first key of a script call, after hooks have run.
func firstKeyOf(cmd redis.Cmder) string {
	switch key := cmd.Args()[FirstKey].(type) {
	case string:
		return key
	case []byte:
		return string(key)
	default:
		return fmt.Sprint(key)
	}
}

// asSent guesses the name of key on the server. Use it only for scheduling: it
// misses a hook that modifies a copy of the command.
func (d *direct) asSent(key string) string {
	if r := d.rewrite.Load(); r.changes() {
		if prefix, ok := strings.CutSuffix(r.sent, r.key); ok {
			return prefix + key
		}
	}
	return key
}

// echo returns a command whose reply is key as the server sees it. It is not
// retried, so that it does not delay reporting an outage to the request behind it.
func echo(key string) Command {
	return Command{Script: "return KEYS[1]", BySource: true, Keys: []any{key}, Retry: Once}
}

// checkPipelines returns errPipelinesSkipHooks if a pipeline would lock
// different keys than Process does, because a hook implements only ProcessHook.
// Any other error means that the check failed. It costs a round trip only for a
// client that has been seen to rewrite keys.
func (d *direct) checkPipelines(ctx context.Context, key string) error {
	if d.rewrite.Load() == nil { // dry run: hooks see the command, but it is not sent
		d.process(canceledCtx, echo(key))
	}
	sample := d.rewrite.Load()
	if !sample.changes() {
		return nil
	}
	if verdict := d.pipelineErr.Load(); verdict != nil {
		return *verdict
	}
	// The sample is conclusive, but its node may be frozen, so try key first.
	var verdict error
	for _, want := range []rewrite{{key, d.asSent(key)}, *sample} {
		r := exec(ctx, d.client, []Command{echo(want.key)}, nil)[0]
		if r.Err != nil {
			return r.Err
		}
		if verdict = errPipelinesSkipHooks; want.changes() && r.Reply == want.sent {
			verdict = nil
			break
		}
	}
	d.pipelineErr.Store(&verdict)
	return verdict
}

// checkNode returns an error unless node and the user's client give key the
// same name on the server. A ClusterClient cannot send WAIT after a command, so
// such commands use a node's client and skip the ClusterClient's hooks. A
// client that has never rewritten a key is checked only once.
func (d *direct) checkNode(ctx context.Context, node *redis.Client, key string) error {
	if d.nodesChecked.Load() && !d.rewrite.Load().changes() {
		return nil
	}
	byClient := d.Send(ctx, echo(key))
	if byClient.Err != nil {
		return byClient.Err
	}
	if byClient.Reply == key {
		d.nodesChecked.Store(true)
		return nil
	}
	byNode := exec(ctx, node, []Command{echo(key)}, nil)[0] // the hook may be on the node
	if IsUnanswered(byNode.Err) {
		return byNode.Err
	}
	if byNode.Reply != byClient.Reply {
		return errNodesSkipHooks
	}
	return nil
}

// KeyPrefix queries the server for the prefix that client adds to key. If access to
// key is denied, or another node has it, it uses what the hooks were seen to do.
func KeyPrefix(ctx context.Context, client redis.UniversalClient, key string) (string, error) {
	d, c := directOf(client), echo(key)
	c.Retry = Repeatable
	r := d.Send(ctx, c)
	_, moved := redis.IsMovedError(r.Err)
	if r.Err != nil && !moved && !redis.HasErrorPrefix(r.Err, "NOPERM") {
		return "", r.Err
	}
	sent, ok := r.Reply.(string)
	if !ok {
		sent = d.asSent(key)
	}
	prefix, ok := strings.CutSuffix(sent, key)
	if !ok {
		return "", UnsafeClientError{
			fmt.Sprintf("the client rewrites %q to %q, and only a prefix can be undone", key, sent),
			"use a client without that hook",
		}
	}
	return prefix, nil
}
