package connect

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Each kind of URL meets each kind of server. The bubble keeps Diagnose from timing out.
func TestDiagnose(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	sentinel := server.StartSentinel("invoices")
	one, other, alone := redistest.StartNode(t), redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, one, other)
	alone.AddSlots(0, 16383)
	locked := redistest.Start(t, "--requirepass", hard)
	const fits = ""
	for _, c := range []struct{ url, says string }{
		{"redis://" + server.Addr, fits},
		{"redis://" + server.Addr + "?cluster=true", "is no Cluster"},
		{"redis://" + server.Addr + "?master=invoices", "is no Sentinel"},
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
		{"redis://:" + hardURL + "%20@" + locked.Addr, "begins or ends with a space"},
		{"redis://" + closedPort(t), fits},
	} {
		synctest.Test(t, func(t *testing.T) { wantDiagnosis(t, c.url, c.says) })
	}
}

// wantDiagnosis checks that the diagnosis of url contains says, or is nil if says is empty.
func wantDiagnosis(t *testing.T, url, says string) {
	t.Helper()
	s := Source{URL: url, Getenv: environment{}.get, Dial: redistest.DialWithoutTimeouts}
	err := s.Diagnose(t.Context())
	text := fmt.Sprint(err)
	if (err == nil) != (says == "") || !strings.Contains(text, says) {
		t.Errorf("%s: %v, want %q", url, err, says)
	}
	if strings.Contains(text, secretWord) {
		t.Errorf("the password is in %v", err)
	}
}

func TestDiagnoseTLS(t *testing.T) {
	t.Parallel()
	cert, key := certificate(t)
	addr := startTLS(t, cert, key)
	for url, says := range map[string]string{
		"redis://" + addr:  "speaks TLS: begin the URL of Redis with rediss://",
		"rediss://" + addr: "", // the client's own error names the certificate
		"rediss://:" + hardURL + "@" + addr + "?skip_verify=true": "",
		"rediss://" +
			redistest.Start(t).Addr: "does not speak TLS: begin the URL of Redis with redis://",
	} {
		// The verdicts are the same whenever the first attempt times out.
		wantDiagnosis(t, url, says)
	}
}
