package connect

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

// tricky is a password with characters that are special in a URL.
const (
	tricky    = `p@ss/w:ord%#?`
	trickyURL = "p%40ss%2Fw%3Aord%25%23%3F"
)

// open returns a client for s, which sees only the environment env.
func open(t *testing.T, s Source, env environment) redis.UniversalClient {
	t.Helper()
	s.Getenv = env.get
	client, err := s.Open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// describe returns where and as whom a client would connect. Sentinels appear as FailoverClient.
func describe(client redis.UniversalClient) string {
	var o *redis.Options
	switch c := client.(type) {
	case *redis.Client:
		o = c.Options()
	case *redis.ClusterClient:
		o = &redis.Options{
			Addr: fmt.Sprint(c.Options().Addrs), TLSConfig: c.Options().TLSConfig,
			CredentialsProviderContext: c.Options().CredentialsProviderContext,
		}
	}
	text := fmt.Sprint(o.Addr, "/", o.DB)
	user, password, _ := o.CredentialsProviderContext(context.Background())
	if user+password != "" {
		text += " " + user + ":" + password
	}
	if o.TLSConfig != nil {
		text += " TLS"
	}
	return text
}

// An environment is a fake for Source.Getenv.
type environment map[string]string

func (e environment) get(name string) string { return e[name] }

func TestURLs(t *testing.T) {
	for url, want := range map[string]string{
		"":                            "localhost:6379/0",
		"localhost":                   "localhost:6379/0",
		"10.0.0.1":                    "10.0.0.1:6379/0",
		"::1":                         "[::1]:6379/0",
		"redis:7000":                  "redis:7000/0",
		" redis://db:7000\n":          "db:7000/0",
		"redis://:7000":               "localhost:7000/0",
		"redis://[::1]?db=3":          "[::1]:6379/3",
		"redis://jane:pw@db/1":        "db:6379/1 jane:pw",
		"redis://:a,b@c@db":           "db:6379/0 :a,b@c",
		"rediss://db":                 "db:6379/0 TLS",
		"valkey://:Valkey@valkey/3":   "valkey:6379/3 :Valkey",
		"unix:///run/a%40b.sock":      "/run/a@b.sock/0",
		"unix://:pw@/run/r.sock?db=2": "/run/r.sock/2 :pw",

		"10.0.0.1:1,b:2":                  "[10.0.0.1:1 b:2]/0",
		"valkeys://jane:pw@a,[::2]:3":     "[a:6379 [::2]:3]/0 jane:pw TLS",
		"redis://a?cluster=true&addr=b:2": "[a:6379 b:2]/0",
		"redis://a/0?cluster=true":        "[a:6379]/0",
		"redis://a,b:2/4?master=m":        "FailoverClient/4",
		"rediss://jane:pw@a?master=m":     "FailoverClient/0 jane:pw TLS",
	} {
		if got := describe(open(t, Source{URL: url}, nil)); got != want {
			t.Errorf("%q: %s, want %s", url, got, want)
		}
	}
}

func TestDialTimeout(t *testing.T) {
	for _, kind := range []string{"?", "?cluster=true&", "?master=m&"} {
		for query, want := range map[string]time.Duration{
			"": 5 * time.Second, "dial_timeout=1s": time.Second,
		} {
			var got time.Duration
			switch c := open(t, Source{URL: "redis://127.0.0.1" + kind + query}, nil).(type) {
			case *redis.Client:
				got = c.Options().DialTimeout * time.Duration(c.Options().DialerRetries)
			case *redis.ClusterClient:
				got = c.Options().DialTimeout * time.Duration(c.Options().DialerRetries)
			}
			if got != want {
				t.Errorf("%s%s: dials for %v, want %v", kind, query, got, want)
			}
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

// The node of a single host may have that host's certificate. One of several hosts must not get by
// with the certificate of the first.
func TestServerNames(t *testing.T) {
	for url, want := range map[string]bool{
		"rediss://a": true, "rediss://a?cluster=true": true,
		"rediss://a,b": false, "rediss://a,b?master=main": false,
	} {
		var config *tls.Config
		switch c := open(t, Source{URL: url}, nil).(type) {
		case *redis.Client:
			config = c.Options().TLSConfig
		case *redis.ClusterClient:
			config = c.Options().TLSConfig
		}
		if names := (tlsDialer{config: config}).names("b:6379"); slices.Contains(names, "a") != want {
			t.Errorf("%s: b may have a certificate for any of %q", url, names)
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
	{"redis://:SECRET123@a/1?cluster=true", "this command supports only database 0 on a Cluster"},
	{"redis://:SECRET123@a?master=m&route_by_latency=true", "value is out of range"},
	{"rediss://jane:SECRET123#?@db:1", syntax},
	{"redis://db/SECRET123@db", syntax},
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
