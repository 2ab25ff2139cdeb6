package connect

import (
	"fmt"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Each kind of URL meets each kind of server.
func TestDiagnose(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	sentinel := server.StartSentinel("invoices")
	one, other, alone := redistest.StartNode(t), redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, one, other)
	alone.Do("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
	locked := redistest.Start(t, "--requirepass", hard)
	const fits = ""
	for _, c := range []struct{ url, says string }{
		{"redis://" + server.Addr, fits},
		{"redis://" + server.Addr + "?cluster=true", "is no Cluster"},
		{"redis://" + server.Addr + "?master=invoices", "is no Sentinel"},
		{"rediss://" + server.Addr, "does not speak TLS: begin the URL of Redis with redis://"},
		{"redis://" + sentinel.Addr, "is a Sentinel, which has no locks: name the master that it watches, " +
			"as in redis://" + sentinel.Addr + "?master="},
		{"redis://" + sentinel.Addr + "?cluster=true", "is a Sentinel"},
		{"redis://" + sentinel.Addr + "/3?master=invoices", fits},
		{"redis://" + sentinel.Addr + "?master=other", `watches no master "other"`},
		{"redis://" + one.Addr, "add ?cluster=true"},
		{"redis://" + one.Addr + "?cluster=true", fits},
		{"redis://" + one.Addr + "," + other.Addr, fits},
		{"redis://" + one.Addr + "?master=invoices", "is no Sentinel"},
		{"redis://" + alone.Addr, fits}, // has all keys
		{"redis://" + locked.Addr, "wants a password: give it by --password-file or WARLOCK_PASSWORD"},
		{"redis://:" + hardURL + "@" + locked.Addr, fits},
		{"redis://:no" + secretWord + "@" + locked.Addr, fits}, // the error of Redis says what is wrong
		{"redis://127.0.0.1:1", fits},                          // nobody answers
	} {
		err := Source{URL: c.url, Getenv: environment{}.get}.Diagnose(t.Context())
		text := fmt.Sprint(err)
		if (err != nil) != (c.says != fits) || !strings.Contains(text, c.says) && err != nil {
			t.Errorf("%s: %v, want %q", c.url, err, c.says)
		}
		if strings.Contains(text, secretWord) {
			t.Errorf("the password is in %v", err)
		}
	}
}

func TestDiagnoseTLS(t *testing.T) {
	t.Parallel()
	cert, key := certificate(t)
	addr := startTLS(t, cert, key)
	for url, says := range map[string]string{
		"redis://" + addr:  "speaks TLS: begin the URL of Redis with rediss://",
		"rediss://" + addr: "<nil>", // the certificate is why
		"rediss://:" + hardURL + "@" + addr + "?skip_verify=true": "<nil>",
	} {
		err := Source{URL: url, Getenv: environment{}.get}.Diagnose(t.Context())
		if !strings.Contains(fmt.Sprint(err), says) {
			t.Errorf("%s: %v, want %q", url, err, says)
		}
	}
}
