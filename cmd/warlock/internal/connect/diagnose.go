package connect

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// How long Diagnose waits for a reply. The TLS timeout is shorter because a
// plaintext server never replies to a handshake.
const (
	diagnoseTimeout    = 5 * time.Second
	diagnoseTLSTimeout = 2 * time.Second
)

// Diagnose probes the first server in the URL. It returns an error that says what
// to change if the URL is meant for another kind of server, or if the password is
// missing or has surrounding spaces. It returns nil if the URL is right or the
// probe is inconclusive.
func (s Source) Diagnose(ctx context.Context) error {
	a, login, sentinelLogin, err := s.resolve()
	if err != nil {
		return err
	}
	if a.master != "" {
		login = sentinelLogin
	}
	client, err := a.firstServer().client(login, sentinelLogin)
	if err != nil {
		return nil // the real client will report the same error
	}
	defer client.Close()
	limit := diagnoseTimeout
	if a.base.Scheme == "rediss" {
		limit = diagnoseTLSTimeout
	}
	defer context.AfterFunc(ctx, func() { client.Close() })() // go-redis ignores cancellation
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	one := client.(*redis.Client)
	hello := redis.NewMapStringInterfaceCmd(limited, "hello") // any user may send it
	err = one.Process(limited, hello)
	if reply := redis.Error(nil); err != nil && !errors.As(err, &reply) {
		return a.diagnoseTLS(ctx, one.Options().Addr)
	}
	if err != nil && strings.Contains(err.Error(), "NOAUTH") {
		return fmt.Errorf("%s requires a password: set %s", one.Options().Addr, a.passwordSetting())
	}
	if hinted := s.ExplainLogin(err); hinted != err {
		return hinted
	}
	mode, _ := hello.Val()["mode"].(string)
	return a.diagnoseMode(limited, one, mode)
}

// firstServer returns the first host in a as the address of a standalone server.
func (a address) firstServer() address {
	if a.base.Scheme == "unix" {
		return a
	}
	one := address{base: a.base, hosts: a.hosts[:1], dial: a.dial, tls: a.tls}
	one.base.Host, one.base.Path = withPort(a.hosts[0], a.defaultPort()), ""
	one.base.RawQuery = ""
	if a.skipsVerify() {
		one.base.RawQuery = "skip_verify=true"
	}
	return one
}

// passwordSetting names the flag or variable that sets the first server's password.
func (a address) passwordSetting() string {
	if a.master != "" {
		return "WARLOCK_SENTINEL_PASSWORD"
	}
	return "--password-file or WARLOCK_PASSWORD"
}

// diagnoseMode returns an error if mode, from the server's HELLO reply, does not match a.
func (a address) diagnoseMode(ctx context.Context, server *redis.Client, mode string) error {
	name := server.Options().Addr
	switch {
	case mode == "":
		return nil
	case mode == "sentinel" && a.master == "":
		return fmt.Errorf("%s is a Sentinel and stores no locks: add the name of its master, "+
			"as in redis://%s?master=mymaster", name, name)
	case mode == "sentinel":
		find := server.Do(ctx, "sentinel", "get-master-addr-by-name", a.master)
		if errors.Is(find.Err(), redis.Nil) {
			return fmt.Errorf("the Sentinel %s monitors no master %q: check ?master= in the URL",
				name, a.master)
		}
	case a.master != "":
		return fmt.Errorf("%s is not a Sentinel: remove ?master= from the URL, "+
			"or use the Sentinels' addresses", name)
	case mode == "standalone" && a.cluster:
		return fmt.Errorf("%s is not a Cluster: use a single address without ?cluster=true", name)
	case mode == "cluster" && !a.cluster && isSharded(ctx, server):
		return fmt.Errorf("%s is one node of a Cluster and stores only some of the locks: "+
			"add ?cluster=true to the URL", name)
	}
	return nil
}

// isSharded reports whether server's Cluster has other masters that serve keys.
// It returns true if it cannot find out.
func isSharded(ctx context.Context, server *redis.Client) bool {
	return !strings.Contains(server.ClusterInfo(ctx).Val(), "cluster_size:1\r")
}

// diagnoseTLS returns an error if the server at name and a disagree about using TLS.
func (a address) diagnoseTLS(ctx context.Context, name string) error {
	if a.base.Scheme == "unix" {
		return nil
	}
	dial := a.dial
	if dial == nil {
		dial = (&net.Dialer{Timeout: diagnoseTimeout}).DialContext
	}
	conn, err := dial(ctx, "tcp", name)
	if err != nil {
		return nil
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_ = conn.SetDeadline(time.Now().Add(diagnoseTimeout)) // best effort
	switch {
	case a.base.Scheme == "rediss" && answersPing(conn):
		return fmt.Errorf("%s does not use TLS: use a redis:// URL", name)
	case a.base.Scheme == "redis" && speaksTLS(conn, name):
		return fmt.Errorf("%s requires TLS: use a rediss:// URL", name)
	}
	return nil
}

// speaksTLS reports whether the server at name presents a certificate on conn. The handshake
// need not complete, since the server may demand a certificate in turn. Nothing is sent, so
// nothing is verified.
func speaksTLS(conn net.Conn, name string) bool {
	host, _, _ := net.SplitHostPort(name) // valid, since the dial succeeded
	presented := false
	config := &tls.Config{ServerName: host, InsecureSkipVerify: true}
	config.VerifyConnection = func(tls.ConnectionState) error {
		presented = true
		return nil
	}
	_ = tls.Client(conn, config).Handshake()
	return presented
}

// answersPing reports whether Redis replies to a plaintext PING on conn.
func answersPing(conn net.Conn) bool {
	if _, err := conn.Write([]byte("PING\r\n")); err != nil {
		return false
	}
	answer := make([]byte, 1)
	_, err := conn.Read(answer)
	return err == nil && (answer[0] == '+' || answer[0] == '-') // PONG, or an error
}
