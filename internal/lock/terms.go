package lock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/lograte"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// The bounds of a ttl. The shortest leaves room for a round trip, a renewal and
// lease.Margin. No sum of the longest and a time that this library meets
// overflows, in this process or in Redis.
const (
	minTTL = 10 * time.Millisecond
	maxTTL = protocol.MaxTTL
)

// MaxTTL is the longest ttl.
const MaxTTL = maxTTL

// Options say how a lock behaves.
type Options struct {
	Clock         clockwork.Clock // of timers and deadlines; never nil
	Logger        *slog.Logger    // nil: slog.Default(), as of when it is used
	BusyError     BusyErrorFunc   // nil: errors do not say who has the lock
	Owner         string          // names this process to people
	Name          string          // of the group of locks, for Observers
	Observers     []Observer      // are told of events
	Attempts      int             // tries of LockContext; 0: no limit, and the call queues
	RetryInterval time.Duration   // between two tries or requests; 0: the defaults of interval
	MaxWait       time.Duration   // the longest time for which LockContext waits; 0: no limit
	MinHold       time.Duration   // the lock is not free earlier than that after its acquisition
	NoRenewal     bool            // a lease lives for its ttl and no longer
	MaxHold       time.Duration   // a lease is renewed for that long; 0: no limit
	Replicas      int             // that must have a grant or a renewal; 0: none
	Persistent    bool            // the servers of a quorum keep each write over a restart
	Retention     time.Duration   // an idle lease stays with the process for that long; 0: none does

	// Of Acquire.
	Limit  *int // it takes one of so many permits; nil: it takes no permit
	Shared bool // it takes a read lock

	// Of locks that are made together (InitFrom).
	Prefix        string                                  // with which their keys begin; empty: the whole key
	NewSender     func(redis.UniversalClient) send.Sender // carries their requests; nil: send.Direct
	Timers        lease.Timers                            // of their leases; nil: Clock
	RenewalJitter time.Duration                           // a renewal may be ahead of its time by up to that

	// Of package warlocktest.
	Track        func() (done func()) // is called when work starts; nil: none is tracked
	instrumented bool
}

// spreadShare is the share of the ttl over which the renewals of leases that
// were granted together are spread, each time further.
const spreadShare = 12

// EnableBatching makes o serve many leases of that ttl: they have one timer, and are renewed together.
func (o *Options) EnableBatching(ttl time.Duration) {
	o.Timers, o.RenewalJitter = lease.NewTimerQueue(o.Clock), ttl/spreadShare
	o.NewSender = func(client redis.UniversalClient) send.Sender { return send.NewPipeline(client) }
}

// complete sets what is left to the lock named key.
func (o *Options) complete(key string) {
	o.Prefix = cmp.Or(o.Prefix, key)
	if o.NewSender == nil {
		o.NewSender = send.Direct
	}
	if o.Timers == nil {
		o.Timers = o.Clock
	}
}

// Defaults returns the Options of a lock that was given none.
func Defaults() Options { return Options{Clock: RealClock, Owner: protocol.DefaultOwner()} }

// IsOwner reports whether owner can name a process.
func IsOwner(owner string) bool { return protocol.IsOwner(owner) }

// IsData reports whether the value of a lock's key is no ID of a lock.
func IsData(value string, lasts time.Duration) bool { return protocol.IsData(value, lasts) }

// RealClock is the clock of a lock that was given none.
var RealClock = clockwork.NewRealClock()

// RenewFor returns for how long a lease is renewed, as lease.Terms has it.
func (o *Options) RenewFor() time.Duration {
	switch {
	case o.NoRenewal:
		return 0
	case o.MaxHold > 0:
		return o.MaxHold
	default:
		return -1
	}
}

// CurrentLogger returns the Logger, or the default as of now.
func (o *Options) CurrentLogger() *slog.Logger {
	if o.Logger == nil {
		return slog.Default()
	}
	return o.Logger
}

// terms are what locks that are made together have in common.
type terms struct {
	Options
	backend
	ttl    time.Duration
	label  string       // ends the IDs, and names the owner
	silent *silence     // of their requests
	idles  atomic.Int64 // how many of their leases are idle

	mayExpire bool // a holder need not release its lease, so the end of that is no loss
}

// newTerms returns the terms of locks that b keeps.
func newTerms(b backend, ttl time.Duration, o Options, silent *silence) *terms {
	return &terms{
		Options: o, backend: b, ttl: ttl.Truncate(time.Millisecond),
		label: protocol.Label(o.Owner), silent: silent,
	}
}

// answerTime returns for how long, in real time, an answer of Redis is waited
// for: no grant is worth anything after the ttl. A short ttl of a fake clock says
// nothing of how long an answer takes.
func (t *terms) answerTime() time.Duration {
	if t.Clock == RealClock {
		return t.ttl
	}
	return max(t.ttl, patience)
}

// reportSilence logs that Redis has not answered for that time, and why if that is known.
func (t *terms) reportSilence(silent time.Duration) {
	err := fmt.Errorf("no reply for %v", silent)
	if server, failed := t.open(t.Prefix); failed == nil {
		if why := server.Unreachable(); why != nil {
			err = fmt.Errorf("%w: %w", err, why)
		}
	}
	t.warnKey(t.Prefix, "warlock: Redis is not responding; still waiting", "", err)
}

// CheckTTL returns an error that says so if a lease of key cannot have that
// ttl.
func CheckTTL(key string, ttl time.Duration) error {
	switch {
	case ttl < minTTL:
		return fmt.Errorf("warlock: the ttl of key %s is %v: at least %v is needed",
			protocol.Quote(key), ttl, minTTL)
	case ttl > maxTTL:
		return fmt.Errorf("warlock: the ttl of key %s is %v: the maximum is %v (a year): "+
			"held locks are renewed, so the ttl only bounds how long a crashed holder blocks others",
			protocol.Quote(key), ttl, maxTTL)
	}
	return nil
}

// A site is a lock on its server and the terms on which this process uses it.
// It keeps no state and may be copied.
type site struct {
	server server
	*terms
}

// warn logs a problem with the lock, subject to the client's rate limit.
func (s site) warn(message string, err error) { s.warnKey(s.server.Key(), message, "", err) }

// logLine is warn for a caller that writes the line itself, if there is one to be written.
func (s site) logLine(message string, err error) (write func()) {
	return s.logLineOf(s.server.Key(), message, "", err)
}

func (s site) logTryError(op string, err error) {
	s.warnKey(s.server.Key(), "warlock: lock attempt failed", op, err)
}

func (s site) logReleaseError(op string, err error) { s.LogReleaseError(s.server.Key(), op, err) }

// LogReleaseError logs that op failed to release key.
func (t *terms) LogReleaseError(key, op string, err error) {
	t.warnKey(key, "warlock: release failed", op, err)
}

func (t *terms) warnKey(key, message, op string, err error) {
	if write := t.logLineOf(key, message, op, err); write != nil {
		write()
	}
}

func (t *terms) logLineOf(key, message, op string, err error) (write func()) {
	return t.troubles.Record(lograte.Kind{
		Logger: t.CurrentLogger(), Clock: t.Clock, Message: message, Op: op,
		PerKey: errors.Is(err, ErrLeaseLost),
	}, key, err)
}

func (s site) log() *slog.Logger { return s.CurrentLogger().With("key", s.server.Key()) }

// CallWithContext runs op, which asks Redis, for no longer than ctx lasts. It returns
// the error as users see it.
func CallWithContext(ctx context.Context, server server, doing string, op func() error) error {
	_, err := send.Wait(ctx, op)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil && errors.Is(err, ctx.Err()):
		return server.WrapContextError(ctx, doing, notYet(server))
	}
	return server.WrapError(doing, repanic(err))
}
