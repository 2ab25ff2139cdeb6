package connect

import (
	"crypto/tls"
	"slices"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
)

// tricky is a password with characters that are special in a URL.
const (
	tricky    = `p@ss/w:ord%#?`
	trickyURL = "p%40ss%2Fw%3Aord%25%23%3F"
)

// options are the settings common to standalone, Cluster and Sentinel clients.
type options struct {
	kind           string // client, cluster or sentinel
	addrs          []string
	user, password string
	db             int
	tls            *tls.Config
}

// open opens a client for s and returns its settings.
func open(t *testing.T, s Source) options {
	t.Helper()
	if s.Getenv == nil {
		s.Getenv = environment{}.get
	}
	client, err := s.Open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	switch c := client.(type) {
	case *redis.ClusterClient:
		o := c.Options()
		user, password, _ := o.CredentialsProviderContext(t.Context())
		return options{"cluster", o.Addrs, user, password, 0, o.TLSConfig}
	case *redis.Client:
		o := c.Options()
		user, password, _ := o.CredentialsProviderContext(t.Context())
		got := options{"client", []string{o.Addr}, user, password, o.DB, o.TLSConfig}
		if o.Addr == "FailoverClient" {
			got.kind, got.addrs = "sentinel", nil
		}
		return got
	}
	t.Fatalf("Open returned a %T", client)
	return options{}
}

// An environment is a fake for Source.Getenv.
type environment map[string]string

func (e environment) get(name string) string { return e[name] }

// one and many return the options for a standalone and a Cluster client with only
// hosts set.
func one(addr string) options      { return options{kind: "client", addrs: []string{addr}} }
func many(addrs ...string) options { return options{kind: "cluster", addrs: addrs} }

var goodURLs = []struct {
	url  string
	want options
	tls  bool
}{
	{"", one("localhost:6379"), false},
	{"redis://", one("localhost:6379"), false},
	{"redis://db", one("db:6379"), false},
	{"redis://db:7000", one("db:7000"), false},
	{" redis://db:7000\n", one("db:7000"), false},
	{"redis://:7000", one("localhost:7000"), false},
	{"redis://[::1]:7000", one("[::1]:7000"), false},
	{"redis://[::1]", one("[::1]:6379"), false},
	{"redis://db/3", options{"client", []string{"db:6379"}, "", "", 3, nil}, false},
	{"redis://db?db=3", options{"client", []string{"db:6379"}, "", "", 3, nil}, false},
	{"redis://:pw@db", options{"client", []string{"db:6379"}, "", "pw", 0, nil}, false},
	{"redis://jane:pw@db/1", options{"client", []string{"db:6379"}, "jane", "pw", 1, nil}, false},
	{"redis://jane@db", options{"client", []string{"db:6379"}, "jane", "", 0, nil}, false},
	{"redis://:" + trickyURL + "@db",
		options{"client", []string{"db:6379"}, "", tricky, 0, nil}, false},
	{"redis://:a@b@db", options{"client", []string{"db:6379"}, "", "a@b", 0, nil}, false},
	{"redis://:a,b@db", options{"client", []string{"db:6379"}, "", "a,b", 0, nil}, false},
	{"rediss://db", one("db:6379"), true},
	{"valkey://:Valkey@valkey/3",
		options{"client", []string{"valkey:6379"}, "", "Valkey", 3, nil}, false},
	{"valkeys://a,b", many("a:6379", "b:6379"), true},
	{"db.internal:7000", one("db.internal:7000"), false},
	{"localhost", one("localhost:6379"), false},
	{"10.0.0.1", one("10.0.0.1:6379"), false},
	{"10.0.0.1,10.0.0.2", many("10.0.0.1:6379", "10.0.0.2:6379"), false},
	{"::1", one("[::1]:6379"), false},
	{"[::1]", one("[::1]:6379"), false},
	{"redis:6379", one("redis:6379"), false},
	{"10.0.0.1:1,b:2", many("10.0.0.1:1", "b:2"), false},
	{"unix:///run/redis.sock", one("/run/redis.sock"), false},
	{"unix:///run/a%40b.sock", one("/run/a@b.sock"), false},
	{"unix://jane:" + trickyURL + "@/run/redis.sock?db=2",
		options{"client", []string{"/run/redis.sock"}, "jane", tricky, 2, nil}, false},
	{"redis://a,b:7000", many("a:6379", "b:7000"), false},
	{"redis://a,[::1],[::2]:3", many("a:6379", "[::1]:6379", "[::2]:3"), false},
	{"redis://a?cluster=true&addr=b:2&addr=c:6379", many("a:6379", "b:2", "c:6379"), false},
	{"redis://a?cluster=true", many("a:6379"), false},
	{"redis://a/0?cluster=true", many("a:6379"), false},
	{"rediss://a,b", many("a:6379", "b:6379"), true},
	{"redis://jane:" + trickyURL + "@a,b",
		options{"cluster", []string{"a:6379", "b:6379"}, "jane", tricky, 0, nil}, false},
	{"redis://a?master=m", options{kind: "sentinel"}, false},
	{"redis://a,b:2/4?master=m", options{kind: "sentinel", db: 4}, false},
	{"rediss://jane:" + trickyURL + "@a,b?master=m",
		options{"sentinel", nil, "jane", tricky, 0, nil}, true},
}

func TestURLs(t *testing.T) {
	for _, c := range goodURLs {
		got := open(t, Source{URL: c.url})
		where := got.kind == c.want.kind && slices.Equal(got.addrs, c.want.addrs) &&
			got.db == c.want.db
		who := got.user == c.want.user && got.password == c.want.password
		if !where || !who || (got.tls != nil) != c.tls {
			t.Errorf("%q: %+v, want %+v, TLS %v", c.url, got, c.want, c.tls)
		}
	}
}

func TestName(t *testing.T) {
	for url, want := range map[string]string{
		"":                                   "redis://localhost:6379/0",
		"redis://":                           "redis://localhost:6379/0",
		"valkeys://jane:pw@db/3?pool_size=1": "rediss://db:6379/3",
		"redis://db/3?db=4":                  "redis://db:6379/4",
		"[::1]:7000":                         "redis://[::1]:7000/0",
		"unix://:pw@/run/redis.sock?db=2":    "unix:///run/redis.sock?db=2",
		"redis://:pw@a,b:2":                  "redis://a:6379,b:2?cluster=true",
		"redis://:pw@a,b:2/4?master=m":       "redis://a:26379,b:2/4?master=m",
		"redis://:pw/x@db":                   "Redis",
	} {
		s := Source{URL: url, Getenv: environment{}.get}
		if got := s.Name(); got != want {
			t.Errorf("%q is named %q, want %q", url, got, want)
		}
	}
}

// A certificate is verified against the name of the host being dialed.
func TestServerNames(t *testing.T) {
	for url, want := range map[string]string{
		"rediss://a":               "a",
		"rediss://a?cluster=true":  "a",
		"rediss://a,b":             "", // each host's own name
		"rediss://a,b?master=main": "",
	} {
		if got := open(t, Source{URL: url}).tls.ServerName; got != want {
			t.Errorf("%s: server name %q, want %q", url, got, want)
		}
	}
}

// secretWord is part of every password that must not appear in errors.
const secretWord = "SECRET123"

const syntax = "expected HOST:PORT or redis://"

var badURLs = []struct{ url, want string }{
	{"localhost:6379,password=SECRET123", syntax},
	{"localhost:6379?password=SECRET123", syntax},
	{"redis://localhost:6379,password=SECRET123,ssl=True", syntax},
	{"redis://localhost;password=SECRET123", syntax},
	{"redis://db?master=m&password=SECRET123", syntax},
	{"jane:SECRET123", syntax},
	{"http://localhost", syntax},
	{":SECRET123@localhost:6379", syntax},
	{"redis:/user:SECRET123@localhost", syntax},
	{"SECRET123", syntax},
	{"my.SECRET123", syntax},
	{"redis://:SECRET123/x@db:6379/0", syntax},
	{"redis://:1/SECRET123@db:6379/0", syntax},
	{"redis://:1#SECRET123", syntax},
	{"redis://:1?SECRET123@db", syntax},
	{"redis://:x@y/SECRET123@db", syntax},
	{"unix://:1/SECRET123@/run/redis.sock", syntax},
	{"redis://:SECRET123%zz@db", syntax},
	{"redis://:SECRET123 x@db", syntax},
	{"redis://jane:SECRET123", syntax},
	{"redis://db,jane:SECRET123", syntax},
	{"redis://:SECRET123@a,,b", syntax},
	{"redis://:SECRET123@,b", syntax},
	{"redis://:SECRET123@db/x", "invalid database number"},
	{"redis://db/0&password=SECRET123", syntax},
	{"redis://db?master=m?password=SECRET123", syntax},
	{"unix:///run/redis.sock&password=SECRET123", syntax},
	{"redis://db?db=1;pool_size=1", syntax},
	{"redis://db/0 -a SECRET123", "invalid database number"},
	{"redis://db/0/SECRET123", "invalid URL path"},
	{"redis://db?dial_timeout=1s?auth=SECRET123", "invalid dial_timeout duration"},
	{"redis://db?SECRET123", "unexpected option"},
	{"redis://:SECRET123@db?color=1", "unexpected option: color"},
	{"redis://:SECRET123@db?skip_verify=true", "unexpected option: skip_verify"},
	{"redis://:SECRET123@db?read_timeout=x", "invalid read_timeout duration"},
	{"redis://:SECRET123@db?pool_size=99999999999", "value is out of range"},
	{"redis://:SECRET123@a,b?cluster=false", "unexpected option: cluster"},
	{"redis://:SECRET123@a?cluster=true&master=m", "unexpected option: cluster"},
	{"redis://:SECRET123@a/1?cluster=true", "only database 0"},
	{"redis://:SECRET123@a?master=m&route_by_latency=true", "value is out of range"},
	{"unix://", "empty unix socket path"},
	{"unix://run/redis.sock", "expected an absolute path"},
	{"unix://:SECRET123@/run/redis.sock?cluster=true", "invalid URL scheme"},
	{"unix://:SECRET123@/run/redis.sock?master=m", "invalid URL scheme"},
}

func TestBadURLs(t *testing.T) {
	for _, c := range badURLs {
		client, err := Source{URL: c.url, Getenv: environment{}.get}.Open()
		if err == nil {
			_ = client.Close()
			t.Errorf("%q was accepted", c.url)
			continue
		}
		if !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%q: %v, want %q in it", c.url, err, c.want)
		}
		if strings.Contains(err.Error(), secretWord) {
			t.Errorf("%q: the password is in the error: %v", c.url, err)
		}
	}
}

// FuzzErrors checks that no URL error contains the password, whatever precedes it, and
// whatever follows the @ that ends it.
func FuzzErrors(f *testing.F) {
	for _, before := range []string{
		"redis://:", "rediss://jane:", "unix://:", "redis:", "",
		"redis://a,b:", "redis://:1/", "redis://db/",
	} {
		for _, after := range []string{
			"@db", "/x@db", "#?@db:1", "%@db", "@a,b?cluster=x",
			"@db/x?y=z", "@[::1", "\x00@db", "@/a.sock",
		} {
			f.Add(before, after)
		}
	}
	f.Fuzz(func(t *testing.T, before, after string) {
		if !strings.Contains(after, "@") || strings.Contains(after, secretWord) {
			return
		}
		text := before + secretWord + after
		client, err := Source{URL: text, Getenv: environment{}.get}.Open()
		if err == nil {
			_ = client.Close()
			return
		}
		if strings.Contains(err.Error(), secretWord) {
			t.Errorf("%q: %v", text, err)
		}
	})
}
