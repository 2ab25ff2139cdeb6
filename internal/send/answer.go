package send

import (
	"errors"
	"net"
	"strings"

	"github.com/redis/go-redis/v9"
)

// serverLost lists what proxies answer when they have lost the server, or cannot
// read its answer. The server may have carried the command out before that.
var serverLost = []string{
	"upstream failure", "no upstream host", "upstream protocol error", // Envoy
	"Connection refused", "Connection reset by peer", "Broken pipe", // twemproxy: the system's words
	"Connection timed out", "Operation timed out", "No route to host", "Host is down",
	"Network is unreachable", "Network is down",
	"no server avaliable", "no server connection avaliable", // predixy, whose spelling this is
	"server connection close", "deliver request fail",
	"backend conn", // Codis
}

// twemproxyUnknown is all that twemproxy says of a server that has closed the
// connection.
const twemproxyUnknown = "ERR unknown"

// IsServerError reports whether err is a server's answer: the server refused the
// command, and nothing of it is under way.
func IsServerError(err error) bool {
	var reply redis.Error
	if !errors.As(err, &reply) {
		return false
	}
	answer := reply.Error()
	for _, text := range serverLost {
		if strings.Contains(answer, text) {
			return false
		}
	}
	return answer != twemproxyUnknown
}

// IsUnanswered reports whether err says that a command was not answered, or by a proxy
// alone. The server may have carried it out, or may do so yet.
func IsUnanswered(err error) bool { return err != nil && !IsServerError(err) }

// IsNotSent reports whether err says that a command was not sent: no connection could be
// had, or its context ended first. Nothing of the command is under way.
func IsNotSent(err error) bool {
	var network *net.OpError
	return errors.Is(err, redis.ErrPoolTimeout) || errors.As(err, new(unsent)) ||
		errors.As(err, &network) && network.Op == "dial"
}

// NotSent returns err, for which a command was not sent, so that Unsent says so.
func NotSent(err error) error { return unsent{err} }

type unsent struct{ error }

func (e unsent) Unwrap() error { return e.error }
