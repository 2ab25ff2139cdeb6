package lock

import (
	"cmp"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/lograte"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// The minimum TTL leaves room for a round trip, a renewal and lease.Margin. The
// maximum keeps time arithmetic from overflowing, here and in the scripts.
const (
	minTTL = 10 * time.Millisecond
	MaxTTL = protocol.MaxTTL
)

// Options configure a lock. Most are set by the option of the same name in
// package warlock, and the zero value turns them off.
type Options struct {
	Clock         clockwork.Clock // never nil
	Logger        *slog.Logger    // if nil, slog.Default() at the time of logging
	BusyError     BusyErrorFunc   // if nil, errors do not name the holder
	Owner         string          // identifies this process in IDs
	Name          string          // identifies a group of locks in events
	Observers     []Observer
	Attempts      int           // limits the attempts of LockContext, which then does not queue
	RetryInterval time.Duration // time between attempts or polls
	MaxWait       time.Duration // timeout of LockContext
	MinHold       time.Duration // the key stays locked at least this long after an acquisition
	NoRenewal     bool
	MaxHold       time.Duration // renewal stops after this time
	Replicas      int           // replicas that must acknowledge each grant and renewal
	Persistent    bool          // the quorum's servers keep every write across a restart
	Retention     time.Duration // how long an idle grant may be kept

	Err error // of the first invalid option

	// For Acquire and Do only.
	Limit     *int // take one of this many permits
	Shared    bool // take a read lock
	mayExpire bool // the holder need not release the lock

	// For groups of locks that share a configuration (see InitFrom).
	Prefix        string                                  // of the keys; default: the whole key
	NewSender     func(redis.UniversalClient) send.Sender // default: send.Direct
	Timers        lease.Timers                            // default: Clock
	RenewalJitter time.Duration                           // how early a renewal may be sent

	// For package warlocktest.
	Track          func() (done func())          // if not nil, called when work starts
	WrapSender     func(send.Sender) send.Sender // if not nil, applied to NewSender's result
	ReleaseTimeout time.Duration                 // if not 0, how long UnlockContext waits
	instrumented   bool
}

// jitterDivisor is the ratio of the TTL to RenewalJitter. Leases that were
// granted together drift further apart with each renewal.
const jitterDivisor = 12

// EnableBatching makes the locks that use o share one timer and batch their requests.
func (o *Options) EnableBatching(ttl time.Duration) {
	o.Timers, o.RenewalJitter = lease.NewTimerQueue(o.Clock), ttl/jitterDivisor
	o.NewSender = func(client redis.UniversalClient) send.Sender { return send.NewPipeline(client) }
}

func (o *Options) setDefaults(key string) {
	o.Prefix = cmp.Or(o.Prefix, key)
	if o.NewSender == nil {
		o.NewSender = send.Direct
	}
	if o.Timers == nil {
		o.Timers = o.Clock
	}
}

// Defaults returns the default Options.
func Defaults() Options { return Options{Clock: RealClock, Owner: protocol.DefaultOwner()} }

// MaxOwner is the maximum length of Options.Owner, in bytes.
const MaxOwner = protocol.MaxOwner

// RealClock is the default Clock.
var RealClock = clockwork.NewRealClock()

// RenewFor returns the value for lease.Config.RenewFor.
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

func (o *Options) observed() bool { return len(o.Observers) > 0 }

// CurrentLogger returns o.Logger, or else the current default logger.
func (o *Options) CurrentLogger() *slog.Logger {
	if o.Logger == nil {
		return slog.Default()
	}
	return o.Logger
}

// A config is the Options of a group of locks, and the resources that they
// share. Only idleGrants changes after initialization.
type config struct {
	Options
	ttl      time.Duration
	label    string // suffix of all IDs, which names the owner
	byKey    bool   // it belongs to one call of Acquire (see bykey.go)
	onQuorum bool   // newBackend returns locks on a quorum

	newBackend func(key string) (backend, error) // fails if key is invalid
	subscriber subscriber
	releases   *cleanup.ReleaseQueue
	logLimiter *lograte.Limiter
	outage     *outageMonitor
	idleGrants atomic.Int64
}

func newConfig(ttl time.Duration, o Options, outage *outageMonitor) *config {
	return &config{
		Options: o, ttl: ttl.Truncate(time.Millisecond),
		label: protocol.Label(o.Owner), outage: outage,
	}
}

// replyTimeout bounds the wait for a reply, in real time. It is the TTL,
// because a grant that arrives later has already expired. A fake clock's TTL is
// unrelated to network latency, so there it is at least a second.
func (c *config) replyTimeout() time.Duration {
	if c.Clock == RealClock {
		return c.ttl
	}
	return max(c.ttl, time.Second)
}

// CheckTTL returns an error if ttl is out of range.
func CheckTTL(key string, ttl time.Duration) error {
	switch {
	case ttl < minTTL:
		return fmt.Errorf("warlock: the ttl of key %s is %v: at least %v is needed",
			protocol.Quote(key), ttl, minTTL)
	case ttl > MaxTTL:
		return fmt.Errorf("warlock: the ttl of key %s is %v: the maximum is %v (a year): held "+
			"locks are renewed, so the ttl only bounds how long a crashed holder blocks others",
			protocol.Quote(key), ttl, MaxTTL)
	}
	return nil
}
