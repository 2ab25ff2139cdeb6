package send

import (
	"context"
	"fmt"
	"strings"

	"github.com/redis/go-redis/v9"
)

// go-redis has no option for a key prefix, so programs add one with a hook. That
// is safe as long as each command passes the hook exactly once. This file deals
// with the cases in which the library has to know what the hook does.

// A UnsafeClientError is the error of a command that was not sent, because it would not be
// safe through this client. Retrying does not help.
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

// A rewrite is an example of what the hooks of a client did to a key.
type rewrite struct{ key, sent string }

// changes reports whether r shows that hooks rewrite keys.
func (r *rewrite) changes() bool { return r != nil && r.sent != r.key }

// noteRewrite records what the hooks have made of key, the first key of cmd. It
// keeps the first example in which they changed it.
func (d *direct) noteRewrite(key string, cmd redis.Cmder) {
	old := d.rewrite.Load()
	if sent := firstKeyOf(cmd); old == nil || !old.changes() && sent != key {
		d.rewrite.CompareAndSwap(old, &rewrite{key: key, sent: sent})
	}
}

// firstKeyOf returns the first key of a script, as the hooks have left it.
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

// asSent guesses the name that key has on the server. The guess is for scheduling
// only: it misses a hook that changes a copy of the command.
func (d *direct) asSent(key string) string {
	if r := d.rewrite.Load(); r.changes() {
		if prefix, ok := strings.CutSuffix(r.sent, r.key); ok {
			return prefix + key
		}
	}
	return key
}

// echo returns a command whose reply is key as the server sees it. go-redis does
// not retry it, so that the request behind it learns of an outage as soon as any other.
func echo(key string) Command {
	return Command{Script: "return KEYS[1]", BySource: true, Keys: []any{key}, Retry: Once}
}

// checkPipelines returns errPipelinesSkipHooks if a pipeline would not lock the keys
// that Process locks, because a hook implements only ProcessHook. It returns another
// error if the server did not say. Only a client that was seen to rewrite a key pays
// for the question.
func (d *direct) checkPipelines(ctx context.Context, key string) error {
	if d.rewrite.Load() == nil { // show the hooks a command that go-redis will not send
		d.process(ended, echo(key))
	}
	example := d.rewrite.Load()
	if !example.changes() {
		return nil
	}
	if verdict := d.pipelines.Load(); verdict != nil {
		return *verdict
	}
	// The example decides, but its node may be frozen. So key is tried first.
	var verdict error
	for _, want := range []rewrite{{key, d.asSent(key)}, *example} {
		r := exec(ctx, d.client, []Command{echo(want.key)}, nil)[0]
		if r.Err != nil {
			return r.Err
		}
		if verdict = errPipelinesSkipHooks; want.changes() && r.Reply == want.sent {
			verdict = nil
			break
		}
	}
	d.pipelines.Store(&verdict)
	return verdict
}

// checkNode returns an error unless key has the same name on the server through
// node as through the user's client. A ClusterClient cannot send WAIT behind a
// command, so those go through the client of a node, and skip the hooks of the
// ClusterClient. A client that has never rewritten a key is checked once.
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
	byNode := exec(ctx, node, []Command{echo(key)}, nil)[0] // the hook may be the node's
	if IsUnanswered(byNode.Err) {
		return byNode.Err
	}
	if byNode.Reply != byClient.Reply {
		return errNodesSkipHooks
	}
	return nil
}

// KeyPrefix returns what client puts in front of key. It asks the server. If the
// user may not access key, or another server has it, the answer is what the hooks
// were seen to do.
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
