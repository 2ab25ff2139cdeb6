package protocol

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
)

// ErrUnavailable says that Redis could not be reached, or could not serve, when
// it was last asked.
var ErrUnavailable = errors.New("warlock: Redis is unavailable")

// A Kind says whether it helps to try again after an error.
type Kind int

const (
	KindNone         Kind = iota // no error, or ErrNotHeld
	KindTransient                // try again: no server answered, or the server will recover
	KindPermanent                // do not try again: the same error will come back
	KindUnrecognized             // an unknown answer of a server: Final if it lasts
)

// An objection is a text in the answers of a server that refuses a request. Asked
// again, it refuses again. advice says what a user can do. KEYS in it stands for
// the keys of the lock.
type objection struct {
	text   string
	of     concern
	advice string
}

// A concern is what a server refuses. If it has served that before, a password or a
// user is being changed, and waiting helps.
type concern int

const (
	always   concern = iota // whatever the server has served before
	ofClient                // any request of this client
	ofLock                  // the requests of this client for this lock
)

// final lists the objections, each of which is a Final error. A server wraps the
// errors of a script's commands in its own words, which depend on its version. So
// each text may stand anywhere in an error, and the first that does counts.
var final = []objection{
	{"permissions to access database", ofClient, "allow the user this database, or set another DB"},
	{"run the 'select' command", ofClient, "allow the user SELECT, or leave DB unset"},
	{"run the 'client", ofClient, "allow the user CLIENT SETNAME, or leave ClientName unset"},
	{"run the 'cluster|s", ofClient, "allow the user CLUSTER SHARDS, CLUSTER SLOTS and COMMAND"},
	{"permissions to access", ofLock, noperm},
	{"can't access at least one of the keys", ofLock, noperm},
	{"NOAUTH", ofClient, login},
	{"unauthenticated multibulk length", ofClient, login}, // before NOAUTH
	{"WRONGPASS", ofClient, checkLogin},
	{"invalid password", ofClient, checkLogin},
	{"invalid username-password pair", ofClient, checkLogin},
	{"without any password configured", ofClient, "the server has no password: remove the client's"},
	{"NOPERM", ofClient, noperm},
	{"The user executing the script", ofClient, noperm},
	{"ACL failure in script", ofClient, noperm},
	{"DENIED", ofClient, "the server is in protected mode: set its password or bind address"},
	{wrongType, always, "one of KEYS holds data, not a lock: use another key, or delete the value"},
	{"CROSSSLOT", always, "KEYS must share a hash slot: if a hook puts a prefix in front of " +
		"them, give the key or the prefix a hash tag, such as {42}"},
	{"Could not find scripting engine", always, "the server has no Lua engine: load its Lua module, or use another server"},
	{"unknown command", always, "the server must support " + commands},
	{"Unknown command called from script", always, offerToScripts},
	{"unknown Redis command", always, offerToScripts},
	{"Unknown Redis command", always, offerToScripts},
	{"DB index is out of range", always, "set a DB that exists on the server"},
	{"SELECT is not allowed in cluster mode", always, "a cluster has only DB 0: leave DB unset"},
	{"bad lua script", always, "the proxy rejects multi-key scripts: connect directly to the server"},
}

// passing lists the texts in the answers of a server that will recover. A script's
// command that fails says some of these without their code.
var passing = []string{
	"LOADING", "READONLY", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "BUSY", "OOM", "MISCONF",
	"NOREPLICAS", "max number of clients", "NOSCRIPT", "MOVED ", "ASK ", "UNBLOCKED",
	"cluster is down", "lot not served", "during rehashing", "non local key", "stale replica",
}

// A misdirected error is a MOVED answer to a client of one server, which does
// not follow it.
type misdirected struct{ error }

func (e misdirected) Unwrap() error { return e.error }

const movedAdvice = "the server is a cluster node: use a redis.ClusterClient, " +
	"or more than one address with NewUniversalClient"

// ErrPartialScan ends a search for locks on one of the servers of a cluster.
var ErrPartialScan error = misdirected{errors.New("this server has only some of the locks")}

// atSentinel returns err, the error of a command that the server does not know, with an advice if
// that is a Sentinel.
func (l *Lock) atSentinel(ctx context.Context, err error) error {
	if !mentions(err, "unknown command") {
		return err
	}
	var info string
	failed := send.Guard(func() (err error) {
		info, err = l.sender.Client().Info(ctx, "server").Result()
		return err
	})
	if failed == nil && strings.Contains(info, "mode:sentinel") {
		return hopeless{err, "the address is a Sentinel: use redis.NewFailoverClient with the master name"}
	}
	return err
}

// withoutTLS returns err, the error of a request, with a hint if the server has closed the
// connection of a client without TLS, which it has never served.
func (l *Lock) withoutTLS(err error) error {
	client, one := send.Underlying(l.sender.Client()).(*redis.Client)
	if !one || client.Options().TLSConfig != nil || !l.rights.none() || !errors.Is(err, io.EOF) {
		return err
	}
	return fmt.Errorf("%w: does the server require TLS?", err)
}

// A noWait error is the answer of a server that does not carry out WAIT.
type noWait struct{ error }

func (e noWait) Unwrap() error { return e.error }

// A barred error refuses what the server has served before, see concern.
type barred struct {
	error
	advice string
}

func (e barred) Error() string {
	return fmt.Sprintf("%v (this client was accepted before; if the error persists, %s)",
		e.error, e.advice)
}

func (e barred) Unwrap() error { return e.error }

const noWaitAdvice = "WithReplicas needs WAIT: allow it for the user " +
	"on a master that supports it, " +
	"or remove WithReplicas"

const scanAdvice = "listing locks needs SCAN: allow it for the user on a server that supports it"

const (
	prefix         = "warlock: "
	wrongType      = "WRONGTYPE"
	login          = "set the client's username and password"
	checkLogin     = "check the client's username and password"
	noperm         = "allow the user " + commands + " on KEYS"
	offerToScripts = "the server must support these commands in scripts: " + commands
	commands       = "EVALSHA, EVAL, SET, GET, DEL, UNLINK, TIME, PTTL, PEXPIRE, " +
		"HSET, HGET, HDEL, HMGET, ZADD, ZCARD, ZCOUNT, ZRANGE, ZRANGEBYSCORE, " +
		"ZREVRANGEBYSCORE, ZRANK, ZREM and ZSCORE"
)

// KindOf returns the Kind of a request's error.
func KindOf(err error) Kind {
	switch {
	case err == nil || errors.Is(err, ErrNotHeld):
		return KindNone
	case advice(err) != "":
		return KindPermanent
	case send.IsPanic(err):
		return KindPermanent
	case send.IsUnanswered(err) || mentions(err, passing...) || errors.As(err, new(momentary)),
		errors.As(err, new(barred)):
		return KindTransient
	default:
		return KindUnrecognized
	}
}

// IsPermanent reports whether err is Final: for example a closed client, a failed
// authentication, a denied command, or a key of another type.
func IsPermanent(err error) bool { return KindOf(err) == KindPermanent }

// IsReleaseDone reports whether a release with that outcome is over for its caller. It is not to be
// tried again, except in the background if it is [IsPermanentDenial].
func IsReleaseDone(err error) bool { return KindOf(err) == KindNone || IsPermanent(err) }

// WrapError returns err as users see it: the operation, the key, the error and an
// advice. The result is an ErrUnavailable unless err is Final or one of
// warlock's own errors. doing names the operation.
func (l *Lock) WrapError(doing string, err error) error {
	a := advice(err)
	switch {
	case send.IsPanic(err):
		return err // the caller panics again
	case strings.HasPrefix(err.Error(), prefix): // one of warlock's own errors
		return fmt.Errorf("%w (%s %s)", err, doing, Quote(l.Key()))
	case a != "":
		return fmt.Errorf(prefix+"%s %s: %w (%s)", doing, Quote(l.Key()), err, l.named(a))
	}
	return unavailable{fmt.Errorf(prefix+"%s %s: %w", doing, Quote(l.Key()), err)}
}

// WrapListError returns the error of a search for the locks that match pattern, as
// Explain does for one lock. The search has ended by itself, and not with its context.
func WrapListError(pattern string, err error) error {
	a := advice(err)
	explained := fmt.Errorf(prefix+"list %s: %w", Quote(pattern), err)
	switch {
	case strings.HasPrefix(err.Error(), prefix): // one of warlock's own errors
		return explained
	case a == "":
		return unavailable{explained}
	case strings.Contains(a, commands): // a lock needs those, and a search another
		a = scanAdvice
	}
	return fmt.Errorf("%w (%s)", explained, a)
}

// An unavailable error is an ErrUnavailable with a text of its own.
type unavailable struct{ error }

func (e unavailable) Unwrap() error        { return e.error }
func (e unavailable) Is(target error) bool { return target == ErrUnavailable }

// WrapContextError returns the error that users see of a call whose context has
// ended. problem is the error of the last request to Redis, or nil. With a
// problem, the result is an ErrUnavailable too.
func (l *Lock) WrapContextError(ctx context.Context, doing string, problem error) error {
	err := ctx.Err()
	if cause := context.Cause(ctx); cause != err {
		err = fmt.Errorf("%w: %w", err, cause)
	}
	err = fmt.Errorf(prefix+"%s %s: %w", doing, Quote(l.Key()), err)
	if problem == nil {
		return err
	}
	return unavailable{fmt.Errorf("%w (the last attempt failed: %w)", err, problem)}
}

// named returns an advice about this lock.
func (l *Lock) named(advice string) string {
	return strings.ReplaceAll(advice, "KEYS", l.names())
}

// names returns the keys of the lock as they stand in messages.
func (l *Lock) names() string {
	var quoted []string
	for _, key := range l.keys {
		quoted = append(quoted, Quote(key.(string)))
	}
	if l.votes {
		quoted = append(quoted, Quote(EpochKey))
	}
	last := len(quoted) - 1
	return strings.Join(quoted[:last], ", ") + " and " + quoted[last]
}

// advice returns what a user can do about a Final error, and "" for any other.
func advice(err error) string {
	if errors.Is(err, redis.ErrClosed) {
		return "keep the client open while its locks are in use"
	}
	if errors.As(err, new(barred)) {
		return ""
	}
	if errors.As(err, new(*noWait)) {
		return noWaitAdvice
	}
	if h := new(hopeless); errors.As(err, h) {
		return h.advice
	}
	if r := new(send.UnsafeClientError); errors.As(err, r) {
		return r.Advice
	}
	if o := objectionOf(err); o.advice == noperm {
		return allowAdvice(deniedCommand(err))
	} else if o.text != "" {
		return o.advice
	}
	if errors.As(err, new(misdirected)) {
		return movedAdvice
	}
	return ""
}

// allowAdvice returns the advice for a denied command; "": a key, or an unknown command.
func allowAdvice(command string) string {
	switch {
	case command == "":
		return noperm
	case hasWord(commands, command):
		return "allow the user " + command + ": locks need " + commands
	}
	return "allow the user " + command
}

// objectionOf returns the objection that err is, or a zero one.
func objectionOf(err error) (o objection) {
	for _, o := range final {
		if mentions(err, o.text) {
			return o
		}
	}
	return o
}

// mentions reports whether err is a server's answer that contains one of texts.
func mentions(err error, texts ...string) bool {
	reply, ok := errors.AsType[redis.Error](err)
	if !ok {
		return false
	}
	answer := reply.Error()
	for _, text := range texts {
		if strings.Contains(answer, text) {
			return true
		}
	}
	return false
}

func isWrongType(err error) bool { return mentions(err, wrongType) }
