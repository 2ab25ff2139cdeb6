package send

import (
	"errors"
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

// IsNotSent reports whether err means that a command was never sent, for
// example because no connection was available or its context ended first.
func IsNotSent(err error) bool {
	return errors.Is(err, redis.ErrPoolTimeout) || errors.As(err, new(notSentError)) ||
		isDialError(err) || IsRefused(err)
}

func isDialError(err error) bool {
	network, ok := errors.AsType[*net.OpError](err)
	return ok && network.Op == "dial"
}

// NotSent wraps err so that IsNotSent reports true for it.
func NotSent(err error) error { return notSentError{err} }

type notSentError struct{ error }

func (e notSentError) Unwrap() error { return e.error }

// wrongServer reports whether err means that the server did not run a command
// because another node has its key, or it is not the master, or it is not ready.
func wrongServer(err error) bool {
	_, moved := redis.IsMovedError(err)
	_, asked := redis.IsAskError(err)
	return moved || asked || errors.Is(err, redis.ErrClosed) || errors.Is(err, errConnClosed) ||
		redis.IsReadOnlyError(err) || isNotReady(err)
}

func isNotReady(err error) bool {
	return redis.IsLoadingError(err) || redis.IsMasterDownError(err) ||
		redis.IsClusterDownError(err) || redis.IsTryAgainError(err)
}
