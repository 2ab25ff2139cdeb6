package protocol

import (
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
)

// Permissions record what a server has done for a client, and so which commands its user was
// allowed. If the server denies one of those, the user is probably being changed, and
// retrying helps. The denial of any other command is a permanent error.
//
// The zero value says that the server has done nothing yet. The methods may be called
// concurrently.
type Permissions struct{ seen atomic.Uint32 }

// A way is something that a server does for a client by a script. Its number is a bit of Rights.
type way uint32

const (
	answers    way = 1 << iota // it grants or refuses a lock
	evaluates                  // it runs a script by its source
	grants                     // it grants a lock
	refuses                    // it refuses a lock
	queues                     // it refuses a lock, and the ID is in the queue
	timesLease                 // it refuses a lock, and says when the lock expires
	requeues                   // it refuses a lock, and the ID was in the queue before
	joins                      // it grants a share of a lock that was not free
	readsFirst                 // it grants a lock to a reader, alone
	readsMore                  // it grants a share of a lock
	renews                     // it renews a lease
	prolongs                   // it renews a lease that had less time left
	releases                   // it ends a lease
	frees                      // it ends a lease, and deletes the lock
	replicates                 // it answers WAIT
)

// uses lists the commands that each way needs. A command that only some paths of a script run
// has a way of its own, or a user that never had it would retry forever. For example, a release
// that hands the lock off runs no DEL.
//
// The exception is PEXPIRE for a waiter. One that joins a queue may not need it until the
// queue's keys have aged, and a change of its user at that moment must not end the wait.
var uses = map[way]string{
	answers:    "SELECT CLIENT READONLY CLUSTER EVALSHA TIME ZCARD",
	evaluates:  "EVAL",
	grants:     "SET",
	refuses:    "GET",
	queues:     "HSET PTTL PEXPIRE ZADD ZRANGE",
	timesLease: "PTTL",
	requeues:   "ZSCORE",
	joins:      "GET ZREM",
	readsFirst: "UNLINK PEXPIRE",
	readsMore:  "ZADD PTTL",
	renews:     "GET PTTL",
	prolongs:   "PEXPIRE",
	releases:   "GET",
	frees:      "DEL",
	replicates: "WAIT",
}

// waysOf returns what the server has done for a request with that reply.
func waysOf(r *Request, reply any, g *Grant) way {
	_, number := reply.(int64) // see acquire.lua
	_, text := reply.(string)
	switch {
	case g.CannotPublish != nil:
		return 0
	case g.Granted && r.Mode == Write:
		return answers | grants
	case g.Granted && number:
		return answers | grants | readsFirst | readsMore
	case g.Granted && text:
		return answers | grants | readsMore | joins
	case g.Granted:
		return answers | grants | readsMore
	case g.Position == 0 && r.Mode != Permit && g.Remaining != 0:
		return answers | refuses | timesLease
	case g.Position == 0:
		return answers | refuses
	}
	return answers | refuses | queues
}

// pathMark is what a script adds to a number in its reply to say which path it took, where
// that decides whether it ran a command. Each script describes its mark.
const pathMark = 2

// notePath records the path that s took according to its reply, and returns the reply without
// the mark.
func (r *Permissions) notePath(s script, reply any) any {
	switch s.hash {
	case releaseScript.hash, concedeScript.hash:
		if reply == int64(1) {
			r.note(releases | frees)
		} else if reply == int64(1+pathMark) {
			r.note(releases)
			return int64(1)
		}
	case renewScript.hash:
		if n, _ := reply.(int64); n == 1 || n == 2 {
			r.note(prolongs)
		} else if n == 1+pathMark || n == 2+pathMark {
			return n - pathMark
		}
	case acquireScript.hash, ballotScript.hash:
		const at = 3 // in a refusal
		if parts, _ := reply.([]any); len(parts) > at {
			if n, _ := parts[at].(int64); n >= pathMark {
				r.note(requeues)
				parts[at] = n - pathMark
			}
		}
	}
	return reply
}

// note notes what the server has done.
func (r *Permissions) note(ways way) {
	if r != nil && way(r.seen.Load())&ways != ways {
		r.seen.Or(uint32(ways))
	}
}

// none reports whether the server has done nothing for the client.
func (r *Permissions) none() bool { return r == nil || r.seen.Load() == 0 }

// had reports whether the user is known to have been allowed a command.
func (r *Permissions) had(command string) bool {
	command, _, _ = strings.Cut(command, " ") // without a subcommand
	for w, commands := range uses {
		if r != nil && way(r.seen.Load())&w != 0 && hasWord(commands, command) {
			return true
		}
	}
	return false
}

// allowedBefore reports whether the server has earlier done for the client what it refuses
// with err.
func (l *Lock) allowedBefore(err error) bool {
	if command := deniedCommand(err); command != "" {
		return l.rights.had(command)
	}
	switch objectionOf(err).of {
	case ofClient:
		return l.served.Load() || !l.rights.none()
	case ofLock:
		return l.served.Load()
	}
	return false
}

// durableGrant is durable for a grant. It records that the user may run WAIT.
func (l *Lock) durableGrant(c *send.ReplicaWait) error {
	err := durable(c)
	if c != nil && (err == nil || errors.Is(err, ErrNotDurable)) {
		l.rights.note(replicates)
	}
	return l.judged(err)
}

func hasWord(list, word string) bool {
	return slices.Contains(strings.Fields(strings.ReplaceAll(list, ",", "")), word)
}

// IsDeniedInScript reports whether the server has denied a command in the middle of a script.
// The script's earlier writes remain.
func IsDeniedInScript(err error) bool {
	return mentions(err, "The user executing the script", "ACL failure in script")
}

// IsPermanentDenial reports whether err is the permanent denial of a command. A call returns it at
// once. A release is still retried in the background, because the user may be allowed the command
// before the lease ends.
func IsPermanentDenial(err error) bool { return IsPermanent(err) && deniedCommand(err) != "" }

// AsTransient returns the denial of a release as the transient error of the calls behind it. Waiting
// helps them: either a retry succeeds, or the lease ends.
func AsTransient(err error) error { return retried{barred{err, advice(err)}} }

type retried struct{ denial barred }

func (e retried) Error() string { return e.denial.error.Error() + " (" + e.denial.advice + ")" }
func (e retried) Unwrap() error { return e.denial }

// unnamedDenial is how servers before Redis 7.2 deny a script a command, without naming it.
const unnamedDenial = "The user executing the script can't run"

var (
	// deniedName matches the denied command in an error. The server names it, or a script that
	// passes an error on, or [script.named].
	deniedName = regexp.MustCompile(`permissions to run the '([\w|-]+)'|\(command ([A-Z]+)\)`)

	scriptLine = regexp.MustCompile(`@user_script: ?(\d+)`)
	scriptCall = regexp.MustCompile(`redis\.call\('([A-Z]+)'`)
)

// A denied error adds the name of the command to an unnamedDenial.
type denied struct {
	error
	command string
}

func (e denied) Error() string { return e.error.Error() + " (command " + e.command + ")" }
func (e denied) Unwrap() error { return e.error }

// named returns err, the error of a request that ran s. If that is a denial which names only a
// line of s, named adds the command on that line. So no line may have two calls of redis.call.
func (s script) named(err error) error {
	if !mentions(err, unnamedDenial) || deniedCommand(err) != "" {
		return err
	}
	at := scriptLine.FindStringSubmatch(err.Error())
	if at == nil {
		return err
	}
	number, _ := strconv.Atoi(at[1])
	lines := strings.Split(s.source.(string), "\n")
	if number < 1 || number > len(lines) {
		return err
	}
	if call := scriptCall.FindStringSubmatch(lines[number-1]); call != nil {
		return denied{err, call[1]}
	}
	return err
}

// deniedCommand returns the command that err denies the user, such as "HGET" or "CLUSTER INFO".
// It returns "" if err is no such denial, or does not name the command.
func deniedCommand(err error) string {
	if d := new(denied); errors.As(err, d) {
		return d.command
	}
	var reply redis.Error
	if !errors.As(err, &reply) || !mentions(reply, "permissions to run", unnamedDenial) {
		return ""
	}
	name := deniedName.FindStringSubmatch(reply.Error())
	if name == nil {
		return ""
	}
	return strings.ToUpper(strings.ReplaceAll(name[1]+name[2], "|", " "))
}
