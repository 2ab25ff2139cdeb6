package main

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestServeUsageErrors(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	s := redistest.StartMini(t)
	empty, short := fileOf(t, "\n"), fileOf(t, "0123456789\n")
	long := fileOf(t, strings.Repeat("x", maxTokenLen+1))
	for _, c := range []struct {
		args   string
		token  string // in the environment
		status int
		says   string
	}{
		{"--listen 0.0.0.0:0", "", exitUsage, "other machines can reach 0.0.0.0:0"},
		{"--listen :0", "", exitUsage, "other machines can reach :0"},
		{"--listen localhost", "", exitUsage, "needs a host and a port"},
		{"--host https://locks.example.com", "", exitUsage, "--host needs a name"},
		{"--listen :0", "short", exitUsage, "the token in WARLOCK_TOKEN has 5 bytes"},
		{"--token-file " + empty, "", exitUsage, "is empty"},
		{"--listen 127.0.0.1:0", "\n", exitUsage, "WARLOCK_TOKEN is empty"},
		{"--token-file " + short, "a token that is long enough", exitUsage, "has 10 bytes"},
		{"--token-file " + long, "", exitUsage, "but needs 16 to 4096"},
		{"--token-file " + fileOf(t, "# token\n0123456789\n"), "", exitUsage, "must be one line"},
		{"--token-file " + empty + ".none", "", exitUsage, ".none"},
		{"--listen " + taken.Addr().String(), "", exitUnavailable, "is in use: stop the program"},
		{"a b", "", exitUsage, "accepts at most 1 arg"},
	} {
		t.Setenv("WARLOCK_TOKEN", c.token)
		got := begin(t, s, "serve "+c.args).wait(c.status)
		got.reports("…" + c.says + "…")
		if strings.Contains(got.stderr.String(), "0123456789") {
			t.Errorf("%s: the token is in %q", c.args, &got.stderr)
		}
	}
}

const token = "a token that is long enough"

func TestTokenAllowsAPublicAddress(t *testing.T) {
	c := &serveCommand{listen: "0.0.0.0:7379", tokenFile: fileOf(t, token+"\n")}
	if host, got, err := c.check(); host != "0.0.0.0" || got != token || err != nil {
		t.Errorf("host %q, token %q, %v", host, got, err)
	}
}

// The Redis address is revealed only with the token, and its password never.
func TestServe(t *testing.T) {
	t.Setenv("WARLOCK_TOKEN", token)
	s := redistest.StartMini(t)
	c := beginAt(t, sourceOf(s, "redis://ada:sesame@"+s.Addr+"/3"), "serve --listen 127.0.0.1:0")
	defer c.cancel()
	redistest.Eventually(t, func() bool { return c.stdout.String() != "" }, "it listens")
	url := strings.TrimSpace(strings.TrimPrefix(c.stdout.String(), "Listening at "))
	get := func(path, token string, status int) io.Reader {
		r, _ := http.NewRequestWithContext(t.Context(), "GET", url+path, nil)
		r.Header.Set("Authorization", "Bearer "+token)
		resp, err := http.DefaultClient.Do(r)
		if err != nil || resp.StatusCode != status {
			t.Fatalf("/%s with %q: %v, %v", path, token, resp, err)
		}
		t.Cleanup(func() { resp.Body.Close() })
		return resp.Body
	}
	for _, path := range []string{"", "lock?key=k", "events"} {
		body, _ := io.ReadAll(get(path, "wrong", http.StatusUnauthorized))
		if strings.Contains(string(body), s.Addr) {
			t.Errorf("/%s names Redis without the token:\n%s", path, body)
		}
	}
	hello, _ := bufio.NewReader(get("events", token, http.StatusOK)).ReadString('}')
	if want := `"redis":"redis://` + s.Addr + `/3"`; !strings.Contains(hello, want) {
		t.Errorf("the stream begins with %q, want %s in it", hello, want)
	}
	c.cancel()
	c.wait(0).prints("Listening at http://127.0.0.1:…/\n")
}
