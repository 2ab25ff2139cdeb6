package connect

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"syscall"

	"github.com/redis/go-redis/v9"
)

// ErrNoResponse stands for the error of a request that is still waiting for its reply.
var ErrNoResponse = errors.New("no response")

const clusterHint = "the server is one node of a Cluster: add ?cluster=true to the URL"

// Explain returns an error that names the setting to change, if a common mistake has caused err,
// an error from Redis. Otherwise it returns err.
func (s Source) Explain(err error) error {
	a, _ := s.address() // Open has reported any error
	reply, isReply := errors.AsType[redis.Error](err)
	fromSentinels := strings.Contains(err.Error(), "redis: all sentinels")
	switch {
	case isReply && fromSentinels:
		return cmp.Or(explainSentinel(reply), err)
	case isReply: // the rest of err is advice for Go programmers
		return cmp.Or(s.explainReply(a, reply), err)
	case strings.Contains(err.Error(), "TLS"): // the library or the dialer has given the hint
		return err
	case a.base.Scheme == "redis" && isHangUp(err):
		return fmt.Errorf("%w (for a TLS port, use rediss://)", err)
	case a.base.Scheme == "rediss" && errors.Is(err, ErrNoResponse),
		a.base.Scheme == "rediss" && fromSentinels && errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("%w (for a port without TLS, use redis://)", err)
	}
	return err
}

// explainSentinel explains the reply to a request for the master's address, or returns nil.
func explainSentinel(reply error) error {
	switch {
	case redis.HasErrorPrefix(reply, "NOAUTH"):
		return errors.New("the Sentinels require a password: set WARLOCK_SENTINEL_PASSWORD")
	case errors.Is(reply, redis.Nil):
		return errors.New("the Sentinels monitor no such master: check ?master= in the URL")
	case redis.HasErrorPrefix(reply, "unknown command"):
		return fmt.Errorf("%w (with ?master=, the hosts must be Sentinels)", reply)
	}
	return nil
}

// notOnSentinel matches the reply of a Sentinel to the first command for a server or a Cluster.
var notOnSentinel = regexp.MustCompile(`^ERR unknown command .(eval|cluster)`)

// explainReply explains the reply of a server at a, or returns nil.
func (s Source) explainReply(a address, reply error) error {
	user, password, _ := s.login(a.login)
	denied := redis.HasErrorPrefix(reply, "WRONGPASS")
	switch {
	case redis.HasErrorPrefix(reply, "NOAUTH"),
		redis.HasErrorPrefix(reply, "Protocol error: unauthenticated"):
		return errors.New("the server requires a password: set --password-file or WARLOCK_PASSWORD")
	case denied && password != strings.TrimSpace(password):
		return fmt.Errorf("%w (the password begins or ends with a space)", reply)
	case denied && user != strings.TrimSpace(user):
		return fmt.Errorf("%w (the user name begins or ends with a space)", reply)
	case redis.HasErrorPrefix(reply, "MOVED") && !a.cluster:
		return fmt.Errorf("%w (%s)", reply, clusterHint)
	case redis.HasErrorPrefix(reply, "This instance has cluster support disabled"):
		return fmt.Errorf("%w (give one host, without ?cluster=true)", reply)
	case notOnSentinel.MatchString(reply.Error()):
		return fmt.Errorf("%w (for Sentinels, add ?master=NAME to the URL)", reply)
	}
	return nil
}

// isHangUp reports whether the server closed the connection, as a TLS port does on plaintext.
func isHangUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
}

// Check connects client, which s opened, to every master. It returns an error if client would see
// only some of the locks, or if the server shows that a setting is wrong. An outage is not an
// error, and a rejected certificate goes to OnRejected.
func (s Source) Check(ctx context.Context, client redis.UniversalClient) error {
	var err error
	if cluster, ok := client.(*redis.ClusterClient); ok {
		err = cluster.ForEachMaster(ctx, func(ctx context.Context, node *redis.Client) error {
			return node.Ping(ctx).Err()
		})
	} else {
		hello := redis.NewMapStringInterfaceCmd(ctx, "hello") // any user may send it
		if err = client.Process(ctx, hello); err == nil {
			return checkMode(ctx, client, hello.Val()["mode"])
		}
	}
	switch {
	case isHangUp(err) && s.requiresTLS(ctx):
		return errors.New("the server requires TLS: use a rediss:// URL")
	case errors.As(err, new(redis.Error)) && s.Explain(err) != err:
		return err
	}
	return nil
}

// checkMode returns an error unless server, whose reply to HELLO has mode, stores all the locks.
func checkMode(ctx context.Context, server redis.UniversalClient, mode any) error {
	switch {
	case mode == "sentinel":
		return errors.New("the server is a Sentinel: add ?master=NAME to the URL")
	case mode == "cluster" && !strings.Contains(server.ClusterInfo(ctx).Val(), "cluster_size:1\r"):
		return errors.New(clusterHint)
	}
	return nil
}

// requiresTLS reports whether the first host of a redis:// URL presents a certificate. That tells
// a TLS port from a proxy whose Redis is down, which hangs up too.
func (s Source) requiresTLS(ctx context.Context) bool {
	a, _ := s.address()
	if a.base.Scheme != "redis" {
		return false
	}
	distrustful := tls.Dialer{Config: &tls.Config{RootCAs: x509.NewCertPool()}}
	_, err := distrustful.DialContext(ctx, "tcp", a.hosts[0]) // always fails
	return errors.As(err, new(*tls.CertificateVerificationError))
}
