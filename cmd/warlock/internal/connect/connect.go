// Package connect builds a Redis client from flags and environment variables. Its
// errors never contain a password.
package connect

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// A Source specifies the Redis address and credentials. The command line overrides the
// environment. Within each, a separate credential overrides the one in the URL.
type Source struct {
	URL          string // defaults to WARLOCK_REDIS, then REDIS_URL
	User         string // defaults to UserFile, URL, WARLOCK_USER, WARLOCK_USER_FILE
	UserFile     string // file that contains the user name
	PasswordFile string // defaults to URL, WARLOCK_PASSWORD, WARLOCK_PASSWORD_FILE

	// For rediss:// only. Each defaults to a variable, such as WARLOCK_TLS_CACERT.
	CACert string // PEM file of the CAs to trust instead of the system's
	Cert   string // PEM file of the client's certificate
	Key    string // PEM file of its key; defaults to Cert
	SNI    string // name to send to all servers, and to verify them against

	// OnRejected, if set, is called with a *CertificateError that retries will not cure.
	// It must not block.
	OnRejected func(error)

	Getenv func(string) string // defaults to os.Getenv
	Dial   DialFunc            // optional; used only for connections without TLS
}

// A DialFunc opens a connection, as [net.Dialer.DialContext] does.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

const defaultURL = "redis://localhost:6379"

// Open returns a client without connecting. The client rereads the credential and
// certificate files for each new connection, so that they can be rotated.
func (s Source) Open() (redis.UniversalClient, error) {
	a, redisLogin, sentinelLogin, err := s.resolve()
	if err != nil {
		return nil, err
	}
	if a.base.Scheme == "rediss" {
		a.watch = newRejectionWatch(s.OnRejected)
	}
	client, err := a.client(redisLogin, sentinelLogin)
	if err != nil {
		problem := urlProblem.FindString(strings.TrimPrefix(err.Error(), "redis: "))
		return nil, fmt.Errorf("invalid Redis URL: %s", problem)
	}
	if a.watch != nil {
		a.watch.attach(client)
	}
	return client, nil
}

// urlProblem matches an error of go-redis's parsers up to where it quotes a value. After a typo,
// as in /0&password=secret, any value may contain the password.
var urlProblem = regexp.MustCompile(`^unexpected option: [a-z_, ]+$|^[^:]*`)

// closeTimeout bounds Close.
const closeTimeout = 10 * time.Millisecond

// Close closes client before the process exits. It does not wait for long, because go-redis first
// finishes its search for a Sentinel, which takes many seconds if none responds.
func Close(client io.Closer) {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	go func() {
		defer cancel()
		_ = client.Close()
	}()
	<-ctx.Done()
}

// Name returns the servers and database for display, without credentials.
func (s Source) Name() string {
	a, err := s.address()
	if err != nil {
		return "Redis"
	}
	return a.String()
}

// address parses the URL that is in effect.
func (s Source) address() (address, error) {
	a, err := parse(cmp.Or(s.URL, s.Env("WARLOCK_REDIS"), s.Env("REDIS_URL"), defaultURL))
	if err != nil {
		return a, fmt.Errorf("invalid Redis URL: %w", err)
	}
	a.dial = s.Dial
	return a, nil
}

// Env returns the value of an environment variable.
func (s Source) Env(name string) string {
	if s.Getenv == nil {
		return os.Getenv(name)
	}
	return s.Getenv(name)
}

// resolve returns the address and the credential providers for Redis and the Sentinels.
// It calls both once, so that a missing file is reported before connecting.
func (s Source) resolve() (a address, redisLogin, sentinelLogin loginFunc, err error) {
	if a, err = s.address(); err == nil {
		a.tls, err = s.tlsSettings(a.base.Scheme)
	}
	redisLogin = func(context.Context) (user, password string, err error) {
		return s.login(a.login)
	}
	sentinelLogin = func(context.Context) (user, password string, err error) {
		if a.master == "" {
			return "", "", nil
		}
		return s.sentinelLogin()
	}
	for _, read := range []loginFunc{redisLogin, sentinelLogin} {
		if err == nil {
			_, _, err = read(context.Background())
		}
	}
	return a, redisLogin, sentinelLogin, err
}

// client returns a client for a that uses the given credentials instead of the URL's.
func (a address) client(l, sentinel loginFunc) (c redis.UniversalClient, err error) {
	defer func() { // go-redis panics if a number is out of range
		if recover() != nil {
			c, err = nil, errors.New("an option value is out of range")
		}
	}()
	switch {
	case a.master != "":
		return a.failoverClient(l, sentinel)
	case a.cluster:
		return a.clusterClient(l)
	}
	o, err := redis.ParseURL(a.base.String())
	if err != nil {
		return nil, err
	}
	o.CredentialsProviderContext = l
	o.ContextTimeoutEnabled = true
	o.Dialer = a.dialer(o.TLSConfig, o.DialTimeout)
	o.DialerRetries = cmp.Or(o.DialerRetries, dialAttempts)
	return redis.NewClient(o), nil
}

func (a address) clusterClient(l loginFunc) (redis.UniversalClient, error) {
	o, err := redis.ParseClusterURL(a.base.String())
	if err != nil {
		return nil, err
	}
	if path := strings.Trim(a.base.Path, "/"); path != "" && path != "0" { // go-redis ignores it
		return nil, errors.New("this command supports only database 0 on a Cluster")
	}
	if o.TLSConfig != nil && len(o.Addrs) > 1 {
		o.TLSConfig.ServerName = "" // verify each host against its own name
	}
	o.CredentialsProviderContext = l
	o.ContextTimeoutEnabled = true
	o.Dialer = a.dialer(o.TLSConfig, o.DialTimeout)
	o.DialerRetries = cmp.Or(o.DialerRetries, dialAttempts)
	return redis.NewClusterClient(o), nil
}

func (a address) failoverClient(l, sentinel loginFunc) (redis.UniversalClient, error) {
	o, err := redis.ParseFailoverURL(a.base.String())
	if err != nil {
		return nil, err
	}
	if o.TLSConfig != nil && len(o.SentinelAddrs) > 1 {
		o.TLSConfig.ServerName = "" // as for a Cluster
	}
	o.MasterName = a.master
	o.CredentialsProviderContext = l
	o.OnConnect, o.ClientName = onFailoverConnect(sentinel, o.ClientName), ""
	o.ContextTimeoutEnabled = true
	o.DialerRetries = cmp.Or(o.DialerRetries, dialAttempts)
	dial := a.dialer(o.TLSConfig, o.DialTimeout)
	if dial == nil {
		return redis.NewFailoverClient(o), nil
	}
	o.Dialer = redialOnce(dial)
	client := redis.NewFailoverClient(o)
	client.AddHook(dialErrors{})
	return client, nil
}

// Dial only once. With go-redis's default of 5 attempts, an unresponsive host
// would keep the user waiting for 25 s. A shorter timeout would speed up failovers,
// but it also covers DNS, TLS and the request to a Sentinel, which may be slow.
const (
	dialAttempts       = 1
	defaultDialTimeout = 5 * time.Second
)

// dialer returns a.dial if config is nil, and otherwise a TLS dialer.
func (a address) dialer(config *tls.Config, timeout time.Duration) DialFunc {
	if config == nil {
		return a.dial
	}
	dial := tlsDialer{
		settings: a.tls, config: config, timeout: cmp.Or(timeout, defaultDialTimeout),
		answered: new(atomic.Bool),
	}.dial
	if a.watch != nil {
		return a.watch.watching(dial)
	}
	return dial
}
