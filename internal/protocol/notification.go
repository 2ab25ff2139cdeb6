package protocol

import (
	"cmp"
	"context"
	"strconv"
	"strings"

	"github.com/warlock-go/warlock/internal/send"
)

// Channel returns the pub/sub channel of the named subscriber. Scripts derive the
// same channel from the start of an ID (see waiters.lua).
func Channel(subscriber string) string { return "warlock:mailbox:" + subscriber }

// A Notification is a message that a script publishes to a waiter or a holder:
//
//	Round > 0         the waiter was granted the lock with Token
//	Round 0, Token 0  to a waiter: retry; to a holder: others are waiting
//	Round 0, Token 1  to a holder: release the lock if idle, or call ReportInUse
type Notification struct {
	ID    string
	Round int64  // last round that the server saw; the lease began after it
	Token int64  // fencing token
	Floor int64  // see AcquireReply.Floor; sent as "Token>Floor", or 0 if not sent
	Key   string // the lock's key on the server, including any hook's prefix
}

// ParseNotification parses a message. ok is false if it is not a notification.
func ParseNotification(message string) (n Notification, ok bool) {
	var errs [2]error
	id, rest, _ := strings.Cut(message, " ")
	round, rest, _ := strings.Cut(rest, " ")
	token, key, _ := strings.Cut(rest, " ")
	token, floor, _ := strings.Cut(token, ">")
	n = Notification{ID: id, Key: key}
	n.Floor, _ = strconv.ParseInt(floor, 10, 64)
	n.Round, errs[0] = strconv.ParseInt(round, 10, 64)
	n.Token, errs[1] = strconv.ParseInt(token, 10, 64)
	return n, errs == [2]error{} && key != ""
}

const probePrefix = "probe "

// Probe publishes a test message to the subscriber from the server that would
// publish l's notifications. An error means that notifications would fail too, or
// that no server replied.
func (l *Lock) Probe(ctx context.Context, subscriber string) error {
	args := []any{Channel(subscriber)}
	opts := send.Options{Lane: send.Urgent}
	key := cmp.Or(l.keys[1], l.keys[0]) // the fence, or the only key of an EpochLock
	_, err := l.runKeys(ctx, repeatable, probeScript, opts, []any{key}, args)
	return err
}

// ParseProbe parses a message. ok is false if Probe did not send it. subscribers
// is the channel's subscriber count on the server, or negative if unknown.
func ParseProbe(message string) (subscribers int64, ok bool) {
	count, ok := strings.CutPrefix(message, probePrefix)
	if !ok {
		return 0, false
	}
	subscribers, err := strconv.ParseInt(count, 10, 64)
	return subscribers, err == nil
}
