package connect

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// newClient returns a client whose timeouts are generous.
func newClient(t *testing.T, s Source, env environment) redis.UniversalClient {
	t.Helper()
	if !strings.Contains(s.URL, "?") {
		s.URL += "?"
	}
	s.URL += "&dial_timeout=1m&read_timeout=1m"
	return open(t, s, env)
}

// whoAmI returns the user that a client for s is logged in as.
func whoAmI(t *testing.T, s Source, env environment) (string, error) {
	t.Helper()
	return newClient(t, s, env).Do(t.Context(), "ACL", "WHOAMI").Text()
}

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
	wantUser(t, "jane", Source{URL: url},
		environment{"WARLOCK_USER": "jane", "WARLOCK_PASSWORD": tricky + secretWord})

	_, err := whoAmI(t, Source{URL: "redis://jane:no" + secretWord + "@" + server.Addr}, nil)
	text := fmt.Sprint(err)
	if !strings.Contains(text, "WRONGPASS") || strings.Contains(text, secretWord) {
		t.Errorf("with a wrong password: %v", err)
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
}

func TestSentinelsHaveTheirOwnLogin(t *testing.T) {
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
	addr := redistest.StartTLS(t, ca, ca.Issue("127.0.0.1"),
		"--tls-auth-clients", "no", "--requirepass", tricky).TLSAddr
	if _, err := whoAmI(t, Source{URL: "rediss://:" + trickyURL + "@" + addr}, nil); err == nil {
		t.Error("an unknown CA was trusted")
	}
	again := child.Rerun(t, tlsAddrVariable+"="+addr,
		"SSL_CERT_FILE="+ca.File, "SSL_CERT_DIR=/nonexistent")
	again.Await("PASS: TestTLS")
	again.WantExit(0)
}

func TestMain(m *testing.M) {
	logging.Disable() // silence go-redis; some connections are refused on purpose
	os.Exit(m.Run())
}
