package connect

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// newClient returns a client whose timeouts are generous, unless the URL sets one.
func newClient(t *testing.T, s Source, env environment) redis.UniversalClient {
	t.Helper()
	const timeouts = "dial_timeout=1m&read_timeout=1m"
	switch {
	case !strings.Contains(s.URL, "?"):
		s.URL += "?" + timeouts
	case !strings.Contains(s.URL, "_timeout"):
		s.URL += "&" + timeouts
	}
	s.Getenv = env.get
	client, err := s.Open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// whoAmI returns the user that a client for s is logged in as.
func whoAmI(t *testing.T, s Source, env environment) (string, error) {
	t.Helper()
	return newClient(t, s, env).Do(t.Context(), "ACL", "WHOAMI").Text()
}

// closedPort returns an address that refuses connections.
func closedPort(t *testing.T) string { return fmt.Sprint("127.0.0.1:", redistest.FreePort(t)) }

// wantUser checks that a client for s is logged in as user.
func wantUser(t *testing.T, user string, s Source, env environment) {
	t.Helper()
	if got, err := whoAmI(t, s, env); got != user || err != nil {
		t.Errorf("%+v, %v: Redis sees %q, %v; want %q", s, env, got, err, user)
	}
}

func TestPasswordsOnAServer(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t, "--requirepass", tricky,
		"--user", "jane", "on", ">"+tricky+secretWord, "~*", "&*", "+@all")
	url := "redis://" + server.Addr
	file := writeFile(t, tricky+"\n")
	wantUser(t, "default", Source{URL: "redis://:" + trickyURL + "@" + server.Addr}, nil)
	wantUser(t, "default", Source{URL: url, PasswordFile: file}, nil)
	wantUser(t, "jane",
		Source{URL: "redis://jane:" + trickyURL + secretWord + "@" + server.Addr}, nil)
	wantUser(t, "jane", Source{URL: url},
		environment{"WARLOCK_USER": "jane", "WARLOCK_PASSWORD": tricky + secretWord})

	_, err := whoAmI(t, Source{URL: "redis://jane:no" + secretWord + "@" + server.Addr}, nil)
	text := fmt.Sprint(err)
	if !strings.Contains(text, "WRONGPASS") || strings.Contains(text, secretWord) {
		t.Errorf("with a wrong password: %v", err)
	}
	_, err = whoAmI(t, Source{URL: url}, nil)
	if !strings.Contains(fmt.Sprint(err), "NOAUTH") {
		t.Errorf("without a password: %v", err)
	}
}

func TestUnixSocket(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("", "warlock") // short enough for the path of a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket := filepath.Join(dir, "a b.sock")
	redistest.Start(t, "--requirepass", tricky, "--unixsocket", socket)
	path := strings.ReplaceAll(socket, " ", "%20")
	wantUser(t, "default", Source{URL: "unix://:" + trickyURL + "@" + path}, nil)
	wantUser(t, "default", Source{URL: "unix://" + path}, environment{"WARLOCK_PASSWORD": tricky})
}

func TestCluster(t *testing.T) {
	t.Parallel()
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	for _, s := range []*redistest.Server{a, b} {
		s.Do("ACL", "SETUSER", "jane", "on", ">"+tricky, "~*", "&*", "+@all")
	}
	for _, url := range []string{
		"redis://" + a.Addr + "," + b.Addr,
		"redis://" + b.Addr + "?cluster=true",
		"redis://" + closedPort(t) + "," + b.Addr,
	} {
		client := newClient(t,
			Source{URL: url, User: "jane", PasswordFile: writeFile(t, tricky)}, nil)
		for _, key := range []string{"a", "b", "c", "d"} { // on both nodes
			if err := client.Set(t.Context(), key, url, 0).Err(); err != nil {
				t.Errorf("%s: %v", url, err)
			}
		}
	}
}

func TestSentinel(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	sentinel := server.StartSentinel("invoices")
	server.Do("ACL", "SETUSER", "jane", "on", ">"+tricky, "~*", "&*", "+@all")
	sentinel.Admin = sentinel.Client()
	sentinel.Do("ACL", "SETUSER", "guard", "on", ">"+tricky+"2", "~*", "&*", "+@all")
	sentinel.Do("ACL", "SETUSER", "default", "resetpass") // others must log in
	env := environment{
		"WARLOCK_SENTINEL_USER":          "guard",
		"WARLOCK_SENTINEL_PASSWORD_FILE": writeFile(t, tricky+"2\n"),
	}
	addr := sentinel.Addr + "?master=invoices"
	wantUser(t, "jane", Source{URL: "redis://jane:" + trickyURL + "@" + addr}, env)
	named := newClient(t, Source{URL: "redis://" + addr + "&client_name=cron"}, env)
	if got, err := named.ClientGetName(t.Context()).Result(); got != "cron" {
		t.Errorf("the client is named %q, %v; want cron", got, err)
	}
	wantUser(t, "jane", Source{URL: "redis://" + closedPort(t) + "," + addr, User: "jane"},
		environment{"WARLOCK_PASSWORD": tricky, "WARLOCK_SENTINEL_USER": "guard",
			"WARLOCK_SENTINEL_PASSWORD": tricky + "2"})
}

// A client that has logged in before uses the new user and password for its next connections.
func TestRotation(t *testing.T) {
	t.Parallel()
	server, node := redistest.Start(t), redistest.StartNode(t)
	node.AddSlots(0, 16383)
	sentinel := server.StartSentinel("invoices")
	sentinel.Admin = sentinel.Client()
	sentinel.Do("ACL", "SETUSER", "default", "resetpass")
	user, password := writeFile(t, ""), writeFile(t, "")
	env := environment{
		"WARLOCK_USER_FILE": user, "WARLOCK_SENTINEL_USER_FILE": user,
		"WARLOCK_PASSWORD_FILE": password, "WARLOCK_SENTINEL_PASSWORD_FILE": password,
	}
	rotate := func(from, to string) {
		for _, s := range []*redistest.Server{server, node, sentinel} {
			s.Do("ACL", "SETUSER", to, "on", ">"+to, "~*", "&*", "+@all")
			s.Do("ACL", "DELUSER", from) // closes its connections
		}
		if err := errors.Join(
			os.WriteFile(user, []byte(to), 0o600), os.WriteFile(password, []byte(to), 0o600),
		); err != nil {
			t.Fatal(err)
		}
	}
	for _, url := range []string{
		server.Addr, node.Addr + "?cluster=true", sentinel.Addr + "?master=invoices",
	} {
		rotate("new", "old")
		client := newClient(t, Source{URL: "redis://" + url}, env)
		for _, want := range []string{"old", "new"} {
			if got, err := client.Do(t.Context(), "ACL", "WHOAMI").Text(); got != want {
				t.Errorf("%s: Redis sees %q, %v; want %q", url, got, err, want)
			}
			rotate("old", "new")
		}
	}
}

// startTLS starts a server with a password and a TLS port that needs no client certificate.
func startTLS(t *testing.T, ca *redistest.Cert) (addr string) {
	t.Helper()
	return redistest.StartTLS(t, ca, ca.Issue("127.0.0.1"),
		"--tls-auth-clients", "no", "--requirepass", tricky).TLSAddr
}

// tlsAddrVariable is set in TestTLS's child process. The child is needed because
// a process loads its trusted roots only once.
const tlsAddrVariable = "WARLOCK_TEST_TLS_ADDR"

func TestTLS(t *testing.T) {
	if addr := os.Getenv(tlsAddrVariable); addr != "" {
		wantUser(t, "default", Source{URL: "rediss://:" + trickyURL + "@" + addr}, nil)
		return
	}
	t.Parallel()
	ca := redistest.NewCA(t)
	addr := startTLS(t, ca)
	wantUser(t, "default",
		Source{URL: "rediss://:" + trickyURL + "@" + addr + "?skip_verify=true"}, nil)
	if _, err := whoAmI(t, Source{URL: "rediss://:" + trickyURL + "@" + addr}, nil); err == nil {
		t.Error("an unknown CA was trusted")
	}
	again := child.Rerun(t, tlsAddrVariable+"="+addr,
		"SSL_CERT_FILE="+ca.File, "SSL_CERT_DIR=/nonexistent")
	again.Await("PASS: TestTLS")
	again.WantExit(0)
}

// A plaintext server does not reply to a TLS handshake. The error must mention
// TLS, and the client must not dial again.
func TestTLSToPlaintextPort(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	connections := func() int {
		n, _ := strconv.Atoi(s.Info("total_connections_received"))
		return n
	}
	before := connections()
	for _, kind := range []string{"", "&cluster=true&max_redirects=-1"} {
		url := "rediss://" + s.Addr + "?dial_timeout=50ms" + kind
		_, err := whoAmI(t, Source{URL: url}, nil)
		if err == nil || !strings.Contains(err.Error(), "TLS connection to "+s.Addr+" timed out") {
			t.Errorf("%s: %v, want an error that names TLS", url, err)
		}
		if dials := connections() - before; kind == "" && dials > 1 {
			t.Errorf("%s: %d connections, want at most 1", url, dials)
		}
	}
}

func TestClientDoesNotRevealPassword(t *testing.T) {
	client := newClient(t, Source{URL: "redis://jane:" + secretWord + "@" + closedPort(t)}, nil)
	if text := client.(*redis.Client).String(); strings.Contains(text, secretWord) {
		t.Errorf("String: %s", text)
	}
	err := client.Ping(t.Context()).Err()
	if err == nil || strings.Contains(err.Error(), secretWord) {
		t.Errorf("Ping: %v", err)
	}
}
