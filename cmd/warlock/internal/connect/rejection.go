package connect

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"

	"github.com/redis/go-redis/v9"
)

// A CertificateError reports that the client or the server rejected the other's certificate.
type CertificateError struct {
	addr    string // the server's
	problem string // follows addr in the message
	cause   error
	advice  string // names a flag
}

func (e *CertificateError) Error() string {
	return fmt.Sprintf("%s %s (%v): %s", e.addr, e.problem, e.cause, e.advice)
}

// A rejectionWatch decides whether a CertificateError is permanent. It is if all of these hold:
//
//   - No connection to that server has succeeded, and Redis has replied to no request.
//     Otherwise the settings were right, and certificates are probably being rotated.
//   - It has made a request fail. Otherwise another Sentinel or node has stood in for the server.
//
// It is a go-redis hook.
type rejectionWatch struct {
	report func(error) // see Source.OnRejected
	seeds  []string    // the URL's hosts, if it is a Cluster's

	mu       sync.Mutex      // guards the fields below
	replied  bool            // Redis has replied to a request
	accepted map[string]bool // for each address that was dialed, whether that ever succeeded
	seedErr  error           // the last CertificateError of a seed
}

func newRejectionWatch(report func(error)) *rejectionWatch {
	return &rejectionWatch{report: report, accepted: make(map[string]bool)}
}

// attach makes w watch the requests of client.
func (w *rejectionWatch) attach(client redis.UniversalClient) {
	client.AddHook(w)
	if cluster, ok := client.(*redis.ClusterClient); ok {
		w.seeds = slices.Clone(cluster.Options().Addrs) // nothing has been dialed yet
		cluster.OnNewNode(func(node *redis.Client) { node.AddHook(nodeWatch{w}) })
	}
}

// watching returns a DialFunc that records the results of dial. A DialHook would not see
// the connections to Sentinels.
func (w *rejectionWatch) watching(dial DialFunc) DialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		w.onDial(addr, err)
		return conn, err
	}
}

func (w *rejectionWatch) onDial(addr string, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.accepted[addr] = w.accepted[addr] || err == nil
	if slices.Contains(w.seeds, addr) && errors.As(err, new(*CertificateError)) {
		w.seedErr = err
	}
	// If all seeds fail, so does a request for every node, before it reaches any hook.
	mayWork := func(seed string) bool {
		accepted, dialed := w.accepted[seed]
		return accepted || !dialed
	}
	if !slices.ContainsFunc(w.seeds, mayWork) {
		w.failLocked(w.seedErr)
	}
}

// onResult records the result of a request, and returns it.
func (w *rejectionWatch) onResult(err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil || errors.As(err, new(redis.Error)) {
		w.replied = true
	}
	w.failLocked(err)
	return err
}

// failLocked reports err, with which a request has failed, if it is a permanent rejection.
func (w *rejectionWatch) failLocked(err error) {
	var rejection *CertificateError
	if errors.As(err, &rejection) && !w.accepted[rejection.addr] && !w.replied && w.report != nil {
		w.report(rejection)
	}
}

func (w *rejectionWatch) DialHook(next redis.DialHook) redis.DialHook { return next }

func (w *rejectionWatch) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error { return w.onResult(next(ctx, cmd)) }
}

func (w *rejectionWatch) ProcessPipelineHook(
	next redis.ProcessPipelineHook,
) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		return w.onResult(next(ctx, cmds))
	}
}

// A nodeWatch is the hook of a Cluster's node, for the requests that go to every master and
// bypass the Cluster's hooks. They fail if one node does, so only failures count.
type nodeWatch struct{ *rejectionWatch }

func (w nodeWatch) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error { return w.check(cmd, next(ctx, cmd)) }
}

func (w nodeWatch) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		return w.check(cmds[0], next(ctx, cmds)) // go-redis sends no empty pipeline
	}
}

// check records err, the result of cmd, and returns it.
func (w nodeWatch) check(cmd redis.Cmder, err error) error {
	if (cmd.Name() == "scan" || cmd.Name() == "ping") && errors.As(err, new(*CertificateError)) {
		return w.onResult(err)
	}
	return err
}
