// Package protocol speaks to one server about one lock: a typed operation for
// each of the embedded scripts, the names of its keys, and the meaning of the
// answers.
//
// Every operation has one of three outcomes: yes, no, and unknown. Unknown (any
// error that is not [ErrNotHeld]) means that the request may have been carried
// out or may yet be; it never extends what the caller believes to hold.
//
// Every script may be run twice, as go-redis does when a reply is lost. The
// script of one lock touches one slot. The joint script serves many locks, and on
// a cluster only locks of one slot.
package protocol

import (
	"errors"
	"fmt"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
)

// FenceLifetime is how long the last fencing token of a lock outlives the
// lease, in the server's time: a step back of the server's clock by up to as
// much does not bring tokens down. A lock that has not been held for its ttl
// and this has left nothing in Redis.
const FenceLifetime = 2 * time.Minute

const floorLifetime = int64(FenceLifetime / time.Millisecond) // as the scripts take it; FLOOR in lock.lua

// fenceTTL returns how long the fence of a lease of that ttl lives, as the scripts
// take it.
func fenceTTL(ttl time.Duration) int64 { return (ttl + FenceLifetime).Milliseconds() }

// ErrNotHeld is the definite answer that the lock is not the ID's: free, or
// another's.
var ErrNotHeld = errors.New("warlock: lock not held")

// ErrNotDurable says that too few replicas have a grant or a renewal.
var ErrNotDurable = errors.New("warlock: lock not durable")

// Lock is one lock key on one server. It may be used concurrently.
type Lock struct {
	sender   send.Sender
	keys     [keyCount]any // the lock and its companions: strings, as commands take them
	replicas Replicas      // that must have a grant or a renewal
	votes    bool          // the server is one of a quorum: requests have the EpochKey too

	// Whether the server has granted or refused a lock: see concern.
	served atomic.Bool  // this one
	rights *Permissions // what it has done for the client; nil: not known
}

// New returns the lock named key on the server of client. It errs if the client
// is nil or of a kind that cannot be used, or the key unusable.
func New(client redis.UniversalClient, key string) (*Lock, error) {
	if err := Check(client); err != nil {
		return nil, fmt.Errorf("warlock: the client for key %s %w", Quote(key), err)
	}
	return NewWithSender(send.Direct(client), key)
}

// Check returns an error that says why client cannot be used, if it cannot.
func Check(client redis.UniversalClient) error {
	if v := reflect.ValueOf(client); !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil() {
		return errors.New("is nil: pass a connected redis.UniversalClient")
	}
	var kind, elsewhere string
	switch send.Underlying(client).(type) {
	case *redis.Ring:
		kind, elsewhere = "Ring", "moves a key to another shard"
	case interface{ ActiveDatabaseID() int }: // experimental: a later go-redis may not have the type
		kind, elsewhere = "MultiDBClient", "switches to another database"
	default:
		return nil
	}
	return fmt.Errorf("is a redis.%s, which %s when a server is unreachable, "+
		"so a lock could have two holders: use a single-server client or a ClusterClient",
		kind, elsewhere)
}

// NewWithSender returns the lock named key, whose requests go by sender. It errs if the
// key is unusable.
func NewWithSender(sender send.Sender, key string) (*Lock, error) {
	names, err := keys(key)
	if err != nil {
		return nil, err
	}
	l := &Lock{sender: sender}
	box(l.keys[:], names)
	return l, nil
}

// SharePermissions has l share rights with the other locks of its client: what the server has done
// for any of them. It is called before l is used.
func (l *Lock) SharePermissions(rights *Permissions) { l.rights = rights }

// serve notes that the server has granted or refused the lock.
func (l *Lock) serve() {
	l.rights.note(answers)
	if !l.served.Load() {
		l.served.Store(true)
	}
}

// Key returns the name of the lock.
func (l *Lock) Key() string { return l.keys[0].(string) }

// HonorsDeadline reports whether a request of the lock ends at the deadline of
// its context by itself.
func (l *Lock) HonorsDeadline() bool { return l.sender.HonorsDeadline() }

// Unreachable returns why no connection to the server can be made, or nil. It takes a
// moment at most.
func (l *Lock) Unreachable() error { return send.Unreachable(l.sender.Client(), l.Key()) }

// A Mode is what a lock is held for.
type Mode int

const (
	Write  Mode = iota // alone
	Read               // beside others that read
	Permit             // a semaphore: beside others, up to a limit
)

var modes = [...]any{Write: "w", Read: "r", Permit: "p"} // as the scripts take them

// PermitTokens is how many fencing tokens are reserved above that of each permit.
const PermitTokens = 16

// MaxLimit is the highest limit of a semaphore. A higher one is none.
const MaxLimit = 1_000_000

// MaxTTL is the longest time for which a lease lives.
const MaxTTL = 365 * 24 * time.Hour

// milliseconds returns how long a key has to live: MaxTTL at the most.
func milliseconds(ms int64) time.Duration {
	return time.Duration(min(ms, MaxTTL.Milliseconds())) * time.Millisecond
}

// yes reads a reply of 1, which means yes, or 0, which means ErrNotHeld.
func yes(reply any, err error) error {
	switch {
	case err != nil && isWrongType(err):
		return ErrNotHeld // another value has taken the place of the lease
	case err != nil:
		return err
	case reply == int64(0):
		return ErrNotHeld
	case reply != int64(1):
		return unexpected("a lease", reply)
	}
	return nil
}

// A surprise is an answer that no script gives. It may come from a proxy.
type surprise string

func (s surprise) Error() string { return string(s) }

// RedisError makes a surprise a redis.Error, since it is an answer.
func (surprise) RedisError() {}

func unexpected(what string, reply any) error {
	return surprise(fmt.Sprintf("unexpected reply to the script for %s: %v", what, reply))
}
