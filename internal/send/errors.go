package send

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/redis/go-redis/v9"
)

// proxyErrors lists what proxies reply when they lose the connection to the
// server or cannot parse its reply. The server may have run the command.
var proxyErrors = []string{
	"upstream failure", "no upstream host", "upstream protocol error", // Envoy
	"Connection refused", "Connection reset by peer", "Broken pipe", // twemproxy, from strerror
	"Connection timed out", "Operation timed out", "No route to host", "Host is down",
	"Network is unreachable", "Network is down",
	"no server avaliable", "no server connection avaliable", // predixy (sic)
	"server connection close", "deliver request fail",
	"backend conn", // Codis
}

// twemproxyUnknown is twemproxy's reply when the server closes the connection.
const twemproxyUnknown = "ERR unknown"

// IsServerError reports whether err is an error reply from the server itself,
// which means that the command is no longer in flight.
func IsServerError(err error) bool {
	reply, ok := errors.AsType[redis.Error](err)
	return ok && reply.Error() != twemproxyUnknown && !ReplyContains(err, proxyErrors...)
}

// ReplyContains reports whether err is an error reply containing any of texts.
func ReplyContains(err error, texts ...string) bool {
	reply, ok := errors.AsType[redis.Error](err)
	return ok && slices.ContainsFunc(texts, func(text string) bool {
		return strings.Contains(reply.Error(), text)
	})
}

// IsUnanswered reports whether err means that a command got no reply, or only a
// proxy error. The server may have run the command, or may still run it.
func IsUnanswered(err error) bool { return err != nil && !IsServerError(err) }

// errRepeated is the error of a command with Once that was sent again because its reply was
// overdue or lost. It counts as unanswered, because one of the copies may still run.
var errRepeated = errors.New("no reply on a pooled connection")

// Repeated returns the result of a command with Once that had r, but may still run again.
func (r Result) Repeated() Result {
	if r.First != nil || IsHookFailure(r.Err) {
		return r
	}
	return Result{Err: errRepeated, First: &r, wait: r.wait}
}

func isRepeated(err error) bool { return errors.Is(err, errRepeated) }

// Failure returns the error to report for r, once nothing more is sent for it. Unlike Err, that
// says why a repeated command has failed again. It still counts as sent and unanswered.
func (r Result) Failure() error {
	switch {
	case r.First == nil || r.First.Err == nil:
		return r.Err
	case IsUnanswered(r.First.Err):
		return resendError{r.First.Err}
	}
	return fmt.Errorf("%w, and then: %v", r.Err, r.First.Err)
}

// A resendError is why a copy of a command has had no reply. An earlier one may still run.
type resendError struct{ error }

func (e resendError) Unwrap() error { return e.error }

// IsNotSent reports whether err means that a command was never sent, for
// example because no connection was available or its context ended first.
func IsNotSent(err error) bool {
	if errors.As(err, new(resendError)) {
		return false
	}
	return errors.Is(err, redis.ErrPoolTimeout) || errors.As(err, new(notSentError)) ||
		isDialError(err)
}

func isDialError(err error) bool {
	network, ok := errors.AsType[*net.OpError](err)
	return ok && network.Op == "dial"
}

// NotSent wraps err so that IsNotSent reports true for it.
func NotSent(err error) error { return notSentError{err} }

type notSentError struct{ error }

func (e notSentError) Unwrap() error { return e.error }
