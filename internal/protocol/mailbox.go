package protocol

import (
	"context"
	"strconv"
	"strings"

	"github.com/warlock-go/warlock/internal/send"
)

// Channel returns the pub/sub channel of a mailbox. The scripts publish notices
// there (see waiters.lua). They know the channel from a waiter's ID: the name of
// its mailbox, a colon and a number.
func Channel(mailbox string) string { return "warlock:mailbox:" + mailbox }

// A Notification tells a waiter that it was granted the lock. If Round and Token are
// 0, it tells the waiter to ask again, and a holder that others wait. If Round is
// 0 and Token is 1, it asks a holder whether it has the lock in use.
type Notification struct {
	ID    string
	Round int64  // of the last request that the server had; the lease began later
	Token int64  // the fencing token
	Key   string // of the lock, as the server has it
}

// ParseNotification parses a message. ok is false if the message is not a notice.
func ParseNotification(message string) (n Notification, ok bool) {
	var errs [2]error
	id, rest, _ := strings.Cut(message, " ")
	round, rest, _ := strings.Cut(rest, " ")
	token, key, _ := strings.Cut(rest, " ")
	n = Notification{ID: id, Key: key}
	n.Round, errs[0] = strconv.ParseInt(round, 10, 64)
	n.Token, errs[1] = strconv.ParseInt(token, 10, 64)
	return n, errs == [2]error{} && key != ""
}

const probePrefix = "probe "

// Probe sends the mailbox a message by the server that would send it the
// notices of l. An error says that this server could send no notice either, or
// that no server answered. prefix is what hooks of the client put in front of the
// key of l, and so what the key in a notice begins with.
func (l *Lock) Probe(ctx context.Context, mailbox string) (prefix string, err error) {
	args := []any{Channel(mailbox)}
	reply, err := l.runKeys(ctx, repeatable, probeScript, send.Options{}, l.keys[:1], args)
	key, _ := reply.(string)
	if prefix, ok := strings.CutSuffix(key, l.Key()); ok {
		return prefix, err
	}
	return "", err
}

// ParseProbe parses a message. ok is false if Probe did not send it.
// subscribers is how many subscribers of the mailbox the server had, and
// negative if that is not known.
func ParseProbe(message string) (subscribers int64, ok bool) {
	count, ok := strings.CutPrefix(message, probePrefix)
	if !ok {
		return 0, false
	}
	subscribers, err := strconv.ParseInt(count, 10, 64)
	return subscribers, err == nil
}
