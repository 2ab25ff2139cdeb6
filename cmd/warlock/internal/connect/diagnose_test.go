package connect

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tries each kind of URL on each kind of server. Virtual time keeps Diagnose from
// timing out.
func TestDiagnose(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	sentinel := server.StartSentinel("invoices")
	one, other, alone := redistest.StartNode(t), redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, one, other)
	alone.AddSlots(0, 16383)
	locked := redistest.Start(t, "--requirepass", tricky)
	const fits = ""
	for _, c := range []struct{ url, says string }{
		{"redis://" + server.Addr, fits},
		{"redis://" + server.Addr + "?cluster=true", "is not a Cluster"},
		{"redis://" + server.Addr + "?master=invoices", "is not a Sentinel"},
		{"redis://" + sentinel.Addr, "is a Sentinel and stores no locks: " +
			"add the name of its master, as in redis://" + sentinel.Addr + "?master="},
		{"redis://" + sentinel.Addr + "?cluster=true", "is a Sentinel"},
		{"redis://" + sentinel.Addr + "/3?master=invoices", fits},
		{"redis://" + sentinel.Addr + "?master=other", `monitors no master "other"`},
		{"redis://" + one.Addr, "add ?cluster=true"},
		{"redis://" + one.Addr + "?cluster=true", fits},
		{"redis://" + one.Addr + "," + other.Addr, fits},
		{"redis://" + one.Addr + "?master=invoices", "is not a Sentinel"},
		{"redis://" + alone.Addr, fits}, // has all keys
		{"redis://" + locked.Addr, "requires a password: set --password-file or WARLOCK_PASSWORD"},
		{"redis://:" + trickyURL + "@" + locked.Addr, fits},
		{"redis://:no" + secretWord + "@" + locked.Addr, fits}, // Redis's own error is clear
		{"redis://:" + trickyURL + "%20@" + locked.Addr, "begins or ends with a space"},
		{"redis://" + closedPort(t), fits},
	} {
		synctest.Test(t, func(t *testing.T) { wantDiagnosis(t, c.url, c.says) })
	}
}

// wantDiagnosis checks that the diagnosis of url contains says, or is nil if says is empty.
func wantDiagnosis(t *testing.T, url, want string) {
	t.Helper()
	s := Source{URL: url, Getenv: environment{}.get, Dial: redistest.DialWithoutTimeouts}
	err := s.Diagnose(t.Context())
	text := fmt.Sprint(err)
	if (err == nil) != (want == "") || !strings.Contains(text, want) {
		t.Errorf("%s: %v, want %q", url, err, want)
	}
	if strings.Contains(text, secretWord) {
		t.Errorf("the password is in %v", err)
	}
}

func TestDiagnoseTLS(t *testing.T) {
	t.Parallel()
	ca := redistest.NewCA(t)
	addr := startTLS(t, ca)
	strict := redistest.StartTLS(t, ca, ca.Issue("127.0.0.1"), "--tls-protocols", "TLSv1.2")
	for url, want := range map[string]string{
		"redis://" + addr:  "requires TLS: use a rediss:// URL",
		"rediss://" + addr: "", // the client's own error names the certificate
		"rediss://:" + trickyURL + "@" + addr + "?skip_verify=true": "",

		"redis://" + strict.TLSAddr:           "requires TLS: use a rediss:// URL",
		"rediss://" + redistest.Start(t).Addr: "does not use TLS: use a redis:// URL",
	} {
		// The results do not depend on when the first attempt times out.
		wantDiagnosis(t, url, want)
	}
}
