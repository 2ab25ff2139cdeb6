package main

import (
	"cmp"
	"context"
	"crypto/sha1"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/spf13/cobra"

	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
)

const (
	// outageDelay is how long Redis must keep failing before it is reported.
	outageDelay = 2 * time.Second

	// Reports are rate limited to a burst of reportBurst, then one per reportInterval.
	reportBurst    = 5
	reportInterval = time.Minute
)

// An outageReporter reports Redis failures and recoveries while a command waits.
// It is a go-redis hook that watches the script that the wait runs anyway, so it
// adds no load and sees failures that a PING would miss, such as READONLY or OOM.
type outageReporter struct {
	ctx      context.Context // canceled to stop reporting
	out      io.Writer
	settings *settings

	mu        sync.Mutex
	succeeded bool      // the script has succeeded before
	script    string    // SHA-1 of the script that the wait repeats
	since     time.Time // start of the first call since the last success, or zero
	err       error     // the last failure since then
	reported  string    // causeOf the reported outage, or "" if none was reported
	timer     *time.Timer
	burstAt   time.Time // when a full burst of reports is allowed again
}

// reportOutages reports outages on standard error until stop is called. The wait must be the
// first use of client.
func (s *settings) reportOutages(cmd *cobra.Command, client redis.UniversalClient) (stop func()) {
	ctx, cancel := context.WithCancel(cmd.Context())
	r := &outageReporter{ctx: ctx, out: cmd.ErrOrStderr(), settings: s}
	client.AddHook(r)
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		cancel()
		r.resetLocked()
	}
}

func (r *outageReporter) DialHook(next redis.DialHook) redis.DialHook { return next }

func (r *outageReporter) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		if !r.isWaitScript(cmd) {
			return next(ctx, cmd)
		}
		r.record(connect.ErrNoResponse)
		err := next(ctx, cmd)
		if err != nil || r.waitHasBegun() { // a server that cannot grant still tells the prefix
			r.record(err)
		}
		return err
	}
}

func (r *outageReporter) ProcessPipelineHook(
	next redis.ProcessPipelineHook,
) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		i := slices.IndexFunc(cmds, r.isWaitScript)
		if i < 0 {
			return next(ctx, cmds)
		}
		r.record(connect.ErrNoResponse)
		err := next(ctx, cmds)
		r.record(cmds[i].Err())
		return err
	}
}

// isWaitScript reports whether cmd runs the script that the wait repeats, which
// is the first one that the client runs with EVALSHA, or the EVAL that comes before
// it to learn the key prefix. Other commands prove nothing: connection setup may fail
// on a healthy server, a release succeeds on a full one, and a renewal may go to
// another node.
func (r *outageReporter) isWaitScript(cmd redis.Cmder) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch cmd.Name() {
	case "evalsha":
		hash := fmt.Sprint(cmd.Args()[1])
		r.script = cmp.Or(r.script, hash)
		return hash == r.script
	case "eval":
		hash := fmt.Sprintf("%x", sha1.Sum(fmt.Append(nil, cmd.Args()[1])))
		return r.script == "" || hash == r.script
	}
	return false
}

// waitHasBegun reports whether the client has sent the script that the wait repeats.
func (r *outageReporter) waitHasBegun() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.script != ""
}

// record records the outcome of a script. A script in flight counts as ErrNoResponse.
func (r *outageReporter) record(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.ctx.Err() != nil, redis.HasErrorPrefix(err, "NOSCRIPT"): // go-redis resends at once
		return
	case err == nil || err == redis.Nil: // a wrapped Nil is from a Sentinel without the master
		if r.reported != "" {
			fmt.Fprintf(r.out, "warlock: Redis is available again after %v\n",
				time.Since(r.since).Round(time.Second))
		}
		r.succeeded = true
		r.resetLocked()
		return
	case r.since.IsZero():
		r.since, r.err = time.Now(), err
	case err != connect.ErrNoResponse:
		r.err = err
	}
	if r.timer == nil && causeOf(r.err) != r.reported {
		since, allowed := r.since, r.burstAt.Add(-(reportBurst-1)*reportInterval)
		delay := max(time.Until(since.Add(outageDelay)), time.Until(allowed), time.Millisecond)
		r.timer = time.AfterFunc(delay, func() { r.report(since) })
	}
}

// resetLocked forgets the current outage.
func (r *outageReporter) resetLocked() {
	if r.timer != nil {
		r.timer.Stop()
	}
	r.since, r.err, r.reported, r.timer = time.Time{}, nil, "", nil
}

// report reports the outage that began at since, unless it is over.
func (r *outageReporter) report(since time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.since.Equal(since) {
		return
	}
	err := r.err
	if !r.succeeded || causeOf(err) != noReply { // otherwise the settings are not at fault
		err = r.settings.source.Explain(err)
	}
	fmt.Fprintln(r.out, "warlock: Redis is unavailable; still waiting:", oneLine(err))
	r.reported, r.timer = causeOf(r.err), nil
	r.burstAt = time.Now().Add(max(0, time.Until(r.burstAt)) + reportInterval)
}

const noReply = "no reply"

// causeOf returns the code of an error reply, such as WRONGPASS, or noReply. An outage is
// reported again when its cause changes.
func causeOf(err error) string {
	var reply redis.Error
	if !errors.As(err, &reply) {
		return noReply
	}
	code, _, _ := strings.Cut(reply.Error(), " ")
	return code
}
