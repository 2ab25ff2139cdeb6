package connect

import (
	"cmp"
	"errors"
	"net"
	"net/url"
	"regexp"
	"strings"
)

// A login is a user and a password. Either may be empty.
type login struct{ user, password string }

// An address is a parsed Redis URL.
type address struct {
	base    url.URL // for go-redis's parsers, without the credentials
	login   login
	hosts   []string // as host:port; empty for a socket
	master  string   // Sentinel master name, or "" without Sentinels
	cluster bool
	dial    DialFunc // see Source.Dial
	tls     tlsSettings
	watch   *rejectionWatch // optional
}

var (
	// urlParts matches the scheme, the credentials, the hosts and the rest of a URL. An @ in the
	// rest means that an unescaped character in the password has ended the hosts early.
	urlParts = regexp.MustCompile(`^(rediss?|valkeys?|unix)://([^/?#]*@)?([^/?#@]*)([^@#]*)$`)

	// hostPort matches a host and a port, both optional.
	hostPort = regexp.MustCompile(`^(?:([\w.-]*)|\[([\w:.%-]+)\])(?::(\d+))?$`)

	// bareHosts matches the hosts that need no scheme. Any other word may be a misplaced
	// password, which errors would show as a host name.
	bareHosts = regexp.MustCompile(`^(([^,/@]+:\d+|localhost|\d+(\.\d+){3}|\[[\w:.]+\])(,|$))+$`)

	// errSyntax replaces the errors of net/url, which quote the URL.
	errSyntax = errors.New("expected HOST:PORT or redis://USER:PASSWORD@HOST:PORT/DATABASE, " +
		"with rediss:// for TLS, and with special characters in the password escaped as %XX")
)

// parse translates what go-redis's URLs lack: a missing or Valkey scheme, a list of hosts, and the
// options master and cluster. The rest is left to go-redis.
func parse(text string) (a address, err error) {
	parts := urlParts.FindStringSubmatch(withScheme(strings.TrimSpace(text)))
	if parts == nil {
		return a, errSyntax
	}
	scheme, credentials, hosts, rest := parts[1], parts[2], parts[3], parts[4]
	u, err := url.Parse(strings.Replace(scheme, "valkey", "redis", 1) + "://" + credentials + rest)
	if err != nil {
		return a, errSyntax
	}
	// go-redis would ignore these options, and after a typo errors would show the password.
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil || query.Has("username") || strings.Contains(rest, "password=") {
		return a, errSyntax
	}
	a.login.user = u.User.Username()
	a.login.password, _ = u.User.Password()
	a.master = query.Get("master")
	query.Del("master")
	if scheme != "unix" {
		if a.hosts, err = splitHosts(hosts, a.defaultPort()); err != nil {
			return a, err
		}
		u.Host = a.hosts[0]
		query["addr"] = append(query["addr"], a.hosts[1:]...)
	} else if hosts != "" {
		return a, errors.New("expected an absolute path, as in unix:///run/redis.sock")
	}
	if a.master == "" && query.Get("cluster") == "true" {
		a.cluster = true
		query.Del("cluster")
	}
	a.cluster = a.cluster || a.master == "" && len(a.hosts) > 1
	u.User, u.RawQuery = nil, query.Encode()
	a.base = *u
	return a, nil
}

// withScheme returns text as a URL if it is a bare address.
func withScheme(text string) string {
	switch {
	case net.ParseIP(text) != nil:
		return "redis://" + net.JoinHostPort(text, "6379")
	case bareHosts.MatchString(text):
		return "redis://" + text
	}
	return text
}

// splitHosts splits a comma-separated list of hosts, and fills in the defaults.
func splitHosts(list, defaultPort string) (hosts []string, err error) {
	for host := range strings.SplitSeq(list, ",") {
		m := hostPort.FindStringSubmatch(host)
		if m == nil || host == "" && list != "" {
			return nil, errSyntax
		}
		name := cmp.Or(m[1], strings.Replace(m[2], "%25", "%", 1), "localhost")
		hosts = append(hosts, net.JoinHostPort(name, cmp.Or(m[3], defaultPort)))
	}
	return hosts, nil
}

func (a address) defaultPort() string {
	if a.master != "" {
		return "26379"
	}
	return "6379"
}

// String returns the servers and the database as a URL, without credentials or options.
func (a address) String() string {
	db := a.base.Query().Get("db")
	if a.base.Scheme == "unix" {
		return "unix://" + a.base.EscapedPath() + "?db=" + url.QueryEscape(cmp.Or(db, "0"))
	}
	name := a.base.Scheme + "://" + strings.Join(a.hosts, ",")
	if a.cluster {
		return name + "?cluster=true"
	}
	name += "/" + url.PathEscape(cmp.Or(db, strings.Trim(a.base.Path, "/"), "0"))
	if a.master != "" {
		name += "?master=" + url.QueryEscape(a.master)
	}
	return name
}
