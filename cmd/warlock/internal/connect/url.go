package connect

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A login is a user and a password. Either may be empty.
type login struct{ user, password string }

// An address is a parsed Redis URL.
type address struct {
	base    url.URL // the URL with only the first host and no credentials
	login   login
	hosts   []string
	master  string // Sentinel master name, or "" without Sentinels
	cluster bool
	dial    DialFunc // see Source.Dial
	tls     tlsSettings
	watch   *rejectionWatch // optional
}

// escapeAdvice ends errors that an unescaped password may have caused.
const escapeAdvice = "escape special characters in the password as %XX, or use --password-file"

// ownOptions are the URL options that are handled here and not passed to go-redis.
var ownOptions = []string{"master", "master_name", "cluster", "addr", "username", "password"}

// parse parses a Redis URL, which may list several hosts separated by commas.
func parse(text string) (a address, err error) {
	text = normalize(text)
	if err := checkSyntax(text); err != nil {
		return a, err
	}
	hosts, text := cutHosts(text)
	u, err := url.Parse(text)
	if err != nil {
		return a, parseError(err)
	}
	query := u.Query()
	if query.Has("skip_verify") && u.Scheme != "rediss" {
		return a, errors.New("invalid Redis URL: option skip_verify requires TLS: use rediss://")
	}
	a.hosts = append([]string{u.Host}, append(hosts, query["addr"]...)...)
	if err := checkHosts(a.hosts); err != nil {
		return a, err
	}
	a.login.user = firstNonEmpty(u.User.Username(), query.Get("username"))
	password, _ := u.User.Password()
	a.login.password = firstNonEmpty(password, query.Get("password"))
	a.master = firstNonEmpty(query.Get("master"), query.Get("master_name"))
	if a.cluster, err = isCluster(query, len(a.hosts) > 1 && a.master == ""); err != nil {
		return a, err
	}
	for _, option := range ownOptions {
		query.Del(option)
	}
	a.base = *u
	a.base.User, a.base.RawQuery = nil, query.Encode()
	return a, a.checkKind()
}

// bareHosts matches a list of host:port pairs and an optional database. The port is
// required, so that a misplaced password is not mistaken for a host and shown in errors.
var bareHosts = regexp.MustCompile(`^(([\w.-]*|\[[\w:.]+\]):\d+(, *)?)+(/\d*)?$`)

// plainHost matches localhost, an IPv4 address, or an IPv6 address in brackets.
const plainHost = `((?i:localhost)|\d{1,3}(\.\d{1,3}){3}|\[[\da-fA-F:.]+\])`

// plainHosts is like bareHosts for hosts that need no port, since they are no passwords.
var plainHosts = regexp.MustCompile(`^` + plainHost + `(, *` + plainHost + `)*(/\d*)?$`)

// normalize rewrites other common spellings of an address as a URL that go-redis accepts.
func normalize(text string) string {
	text = strings.TrimSpace(text)
	if net.ParseIP(text) != nil {
		return "redis://" + withPort(text, "6379")
	}
	if bareHosts.MatchString(text) || plainHosts.MatchString(text) {
		return "redis://" + text
	}
	scheme, rest, ok := strings.Cut(text, "://")
	if !ok {
		return text
	}
	return strings.Replace(strings.ToLower(scheme), "valkey", "redis", 1) + "://" + rest
}

// String returns the servers and the database as a URL, without credentials or options.
func (a address) String() string {
	db := firstNonEmpty(a.base.Query().Get("db"), "0")
	if a.base.Scheme == "unix" {
		return "unix://" + a.base.EscapedPath() + "?db=" + url.QueryEscape(db)
	}
	hosts := make([]string, len(a.hosts))
	for i, host := range a.hosts {
		if hosts[i] = withPort(host, a.defaultPort()); hosts[i][0] == ':' {
			hosts[i] = "localhost" + hosts[i]
		}
	}
	name := a.base.Scheme + "://" + strings.Join(hosts, ",")
	if a.cluster {
		return name + "?cluster=true"
	}
	name += "/" + url.PathEscape(
		firstNonEmpty(a.base.Query().Get("db"), strings.Trim(a.base.Path, "/"), db))
	if a.master != "" {
		name += "?master=" + url.QueryEscape(a.master)
	}
	return name
}

// skipsVerify reports whether the URL turns off the verification of servers' certificates.
// It reads the option as go-redis does.
func (a address) skipsVerify() bool {
	values := a.base.Query()["skip_verify"]
	return len(values) > 0 && slices.Contains([]string{"true", "1"}, values[len(values)-1])
}

func (a address) defaultPort() string {
	if a.master != "" {
		return "26379"
	}
	return "6379"
}

// checkSyntax rejects text that is clearly not a Redis URL. An @ after the host
// means that an unescaped character in the password ended the host early. The
// password would then be parsed as the path or query, and could leak into errors.
func checkSyntax(text string) error {
	scheme, rest, ok := strings.Cut(text, "://")
	if !ok || !slices.Contains([]string{"redis", "rediss", "unix"}, scheme) {
		return errors.New("invalid Redis address: use host:port, as in redis.internal:6379, " +
			"or a URL that begins with redis://, rediss://, valkey://, valkeys:// or unix://")
	}
	if i := strings.IndexAny(rest, "/?#"); i >= 0 && strings.ContainsAny(rest[i:], "@#") {
		return errors.New("invalid Redis URL: @ or # after the host: " + escapeAdvice)
	}
	return nil
}

// checkHosts validates all hosts, since url.Parse has seen only the first.
func checkHosts(hosts []string) error {
	if strings.ContainsAny(strings.Join(hosts, ","), "=;") { // as in host:6380,password=secret
		return errors.New("invalid Redis URL: option in the host list: " +
			"put options after a ?, and use --password-file for the password")
	}
	if len(hosts) == 1 {
		return nil
	}
	for _, host := range hosts {
		if host == "" {
			return errors.New("invalid Redis URL: empty host: separate hosts with one comma")
		}
		if u, err := url.Parse("redis://" + host); err != nil {
			return parseError(err)
		} else if u.Host != host {
			return errors.New("invalid Redis URL: malformed host: " + escapeAdvice)
		}
	}
	return nil
}

// isCluster parses the cluster option. It returns fallback if the option is absent.
func isCluster(query url.Values, fallback bool) (bool, error) {
	switch value := query.Get("cluster"); {
	case !query.Has("cluster"):
		return fallback, nil
	case value == "":
		return true, nil
	default:
		is, err := strconv.ParseBool(value)
		if err != nil {
			return false, errors.New("invalid Redis URL: option cluster must be true or false")
		}
		return is, nil
	}
}

// checkKind checks that a describes exactly one of a socket, a standalone server,
// a Cluster and a set of Sentinels.
func (a address) checkKind() error {
	many := a.cluster || a.master != "" || len(a.hosts) > 1
	switch {
	case many && a.base.Scheme == "unix":
		return errors.New("invalid Redis URL: unix:// supports only one server: " +
			"use redis:// for a Cluster or Sentinels")
	case a.base.Scheme == "unix" && (a.base.Host != "" || strings.Trim(a.base.Path, "/") == ""):
		return errors.New("invalid Redis URL: expected a socket path, as in unix:///run/redis.sock")
	case a.cluster && a.master != "":
		return errors.New("invalid Redis URL: master cannot be combined with cluster")
	case many && !a.cluster && a.master == "":
		return errors.New("invalid Redis URL: multiple hosts require a Cluster or Sentinels")
	}
	return nil
}

// cutHosts removes all hosts but the first from a URL, and returns them.
func cutHosts(text string) (more []string, rest string) {
	scheme, after, ok := strings.Cut(text, "://")
	if !ok || scheme == "unix" {
		return nil, text
	}
	authority, path := after, ""
	if i := strings.IndexAny(after, "/?#"); i >= 0 {
		authority, path = after[:i], after[i:]
	}
	login, hosts := "", authority
	if i := strings.LastIndex(authority, "@"); i >= 0 {
		login, hosts = authority[:i+1], authority[i+1:]
	}
	all := strings.Split(hosts, ",")
	for i, host := range all {
		all[i] = strings.TrimSpace(host)
	}
	return all[1:], scheme + "://" + login + all[0] + path
}

// withHosts returns the URL in go-redis's format, with extra hosts as addr options.
func (a address) withHosts() string {
	u, query, port := a.base, a.base.Query(), a.defaultPort()
	u.Host = withPort(a.hosts[0], port)
	for _, host := range a.hosts[1:] {
		query.Add("addr", withPort(host, port))
	}
	u.RawQuery = query.Encode()
	return u.String()
}

// withPort adds port to host unless it already has one.
func withPort(host, port string) string {
	if _, _, err := net.SplitHostPort(host); err == nil {
		return host
	}
	return net.JoinHostPort(strings.Trim(host, "[]"), port)
}

// parseError rewrites an error from url.Parse, which quotes the URL and so may
// contain a password.
func parseError(err error) error {
	var bad *url.Error
	var escape url.EscapeError
	why := ""
	switch {
	case errors.As(err, &escape):
		why = "% must be followed by two hexadecimal digits: "
	case errors.As(err, &bad) && strings.Contains(bad.Err.Error(), "port"):
		why = "the port must be a number; if there is a password, "
	}
	return errors.New("invalid Redis URL: " + why + escapeAdvice)
}

var (
	unknownOption = regexp.MustCompile(`^redis: unexpected option: ([A-Za-z_]+(, [A-Za-z_]+)*)$`)
	badOption     = regexp.MustCompile(`^redis: invalid ([A-Za-z_]+) (number|duration|boolean)`)
)

// optionError rewrites an error from go-redis's URL parser. It keeps only option
// names, since a value may be a secret.
func optionError(err error) error {
	text := err.Error()
	if strings.Contains(text, "database number") || strings.Contains(text, "URL path") {
		return errors.New("invalid Redis URL: the path must be a database number, " +
			"as in redis://localhost:6379/0")
	}
	if m := unknownOption.FindStringSubmatch(text); m != nil {
		return fmt.Errorf("invalid Redis URL: unknown option: %s", m[1])
	}
	if m := badOption.FindStringSubmatch(text); m != nil {
		return fmt.Errorf("invalid Redis URL: option %s must be a %s", m[1], m[2])
	}
	return errors.New("invalid Redis URL: bad host or option")
}
