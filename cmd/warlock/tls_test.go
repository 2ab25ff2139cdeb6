package main

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// tlsSource returns a source with generous timeouts that trusts ca and presents own.
func tlsSource(addr, options string, ca, own *redistest.Cert) connect.Source {
	env := map[string]string{
		"WARLOCK_REDIS": "rediss://" + addr + "?dial_timeout=1m&read_timeout=1m" + options,

		"WARLOCK_TLS_CACERT": ca.File,
		"WARLOCK_TLS_CERT":   own.File,
		"WARLOCK_TLS_KEY":    own.KeyFile,
	}
	return connect.Source{Getenv: func(name string) string { return env[name] }}
}

const loopback, tlsRun = "127.0.0.1", "run --ttl 10m k -- true"

// wantRejected checks that line exits, and that its last message matches pattern.
func wantRejected(t *testing.T, source connect.Source, line, pattern string) {
	t.Helper()
	c := beginAt(t, source, line)
	defer c.cancel()
	c.wait(exitUnavailable)
	// A slow machine may have reported an outage first.
	lines := strings.Split(strings.TrimSpace(c.stderr.String()), "\n")
	last := &call{t: t, args: c.args}
	_, _ = last.stderr.Write([]byte(lines[len(lines)-1] + "\n"))
	last.reports(pattern)
}

func TestRejectedCertificateEndsEveryCommand(t *testing.T) {
	t.Parallel()
	ca := redistest.NewCA(t)
	s := redistest.StartTLS(t, ca, ca.Issue(loopback))
	source := tlsSource(s.TLSAddr, "&max_retries=-1", ca, new(redistest.Cert))
	for _, line := range []string{
		tlsRun, "run --try k -- true", "run --wait 10m k -- true", "wait k", "ls", "show k",
		"top --json", "serve --listen 127.0.0.1:0", "release k id", "break k --yes",
	} {
		wantRejected(t, source, line, "…requires a client certificate…: set --cert and --key")
	}
}

func TestCertificates(t *testing.T) {
	t.Parallel()
	ca, other, past := redistest.NewCA(t), redistest.NewCA(t), time.Now().Add(-time.Hour)
	good, none := ca.Issue(loopback), new(redistest.Cert)
	s := redistest.StartTLS(t, ca, good)
	const refused = "…refused the client certificate…--cert ($WARLOCK_TLS_CERT)…"
	for _, c := range []struct {
		server, client       *redistest.Cert
		options, flags, says string
	}{
		{good, good, "", "", ""},
		{good, none, "", "--cert " + good.File + " --key " + good.KeyFile, ""},
		{good, none, "", "", "…requires a client certificate…"},
		{good, other.Issue("app"), "", "", refused},
		{good, ca.IssueUntil("app", past), "", "", refused},
		{good, good, "", "--cacert " + other.File, "…unknown authority…: set --cacert to…"},
		{ca.IssueUntil(loopback, past), good, "", "", "…expired…--cacert…"},
		{ca.Issue("db"), good, "", "", `…for another host…: set --sni …such as "db"`},
		{ca.Issue("db"), good, "", "--sni db", ""},
		{good, good, "", "--sni db", "…has a certificate for another host…--sni…"},
		{other.Issue("db"), good, "", "--sni db", "…unknown authority…"},
		{other.Issue("db"), good, "&skip_verify=true", "", ""},
	} {
		s.Reconfigure(ca, c.server)
		for _, version := range []string{"TLSv1.2", "TLSv1.3"} {
			s.Do("CONFIG", "SET", "tls-protocols", version)
			source := tlsSource(s.TLSAddr, "&max_retries=-1"+c.options, ca, c.client)
			if c.says == "" {
				beginAt(t, source, c.flags+" "+tlsRun).wait(0)
			} else {
				wantRejected(t, source, c.flags+" "+tlsRun, c.says)
			}
		}
	}
}

// awaitMessage waits until c has written text to standard error.
func awaitMessage(t *testing.T, c *call, text string) {
	t.Helper()
	written := func() bool { return strings.Contains(c.stderr.String(), text) }
	redistest.Eventually(t, written, "%q is in %q", text, &c.stderr)
}

// The server changes its CA first, so each side in turn rejects the other for a while.
func TestCertificateRotation(t *testing.T) {
	t.Parallel()
	oldCA, newCA := redistest.NewCA(t), redistest.NewCA(t)
	oldCert, newCert := oldCA.Issue("app"), newCA.Issue("app")
	s := redistest.StartTLS(t, oldCA, oldCA.Issue(loopback))
	m := hold(t, s.Server, "k", "web")
	c := beginAt(t, tlsSource(s.TLSAddr, "", oldCA, oldCert), "wait --log k")
	defer c.cancel()
	replace := func(old, with string) {
		if err := os.Rename(with, old); err != nil {
			t.Fatal(err)
		}
	}
	awaitMessage(t, c, "not free")
	s.Reconfigure(newCA, newCA.Issue(loopback))
	awaitMessage(t, c, "cannot be verified")
	replace(oldCA.File, newCA.File)
	awaitMessage(t, c, "refused the client certificate")
	replace(oldCert.File, newCert.File)
	replace(oldCert.KeyFile, newCert.KeyFile)
	m.Unlock()
	c.wait(0)
}

func TestTLSWithSentinels(t *testing.T) {
	t.Parallel()
	ca, other := redistest.NewCA(t), redistest.NewCA(t)
	master := redistest.StartTLS(t, ca, ca.Issue(loopback))
	sentinel := master.StartTLSSentinel("main", ca, ca.Issue("localhost"))
	broken := master.StartTLSSentinel("main", ca, other.Issue(loopback))
	named := strings.Replace(sentinel.TLSAddr, loopback, "localhost", 1)
	at := func(addr string) connect.Source {
		return tlsSource(addr, "&master=main&max_retries=-1", ca, ca.Issue("app"))
	}
	beginAt(t, at(named), tlsRun).wait(0) // the master has its own name
	beginAt(t, at(broken.TLSAddr+","+named), tlsRun).wait(0)
	wantRejected(t, at(broken.TLSAddr), tlsRun, "…"+broken.TLSAddr+"…--cacert…")
	master.Reconfigure(ca, ca.Issue("localhost")) // the URL's name
	beginAt(t, at(named), tlsRun).wait(0)
	master.Reconfigure(other, ca.Issue(loopback))
	wantRejected(t, at(named), tlsRun, master.TLSAddr+" refused the client certificate…")
}

func TestTLSWithCluster(t *testing.T) {
	t.Parallel()
	ca := redistest.NewCA(t)
	nodes := redistest.StartTLSCluster(t, ca, ca.Issue(loopback))
	named := strings.Replace(nodes[0].TLSAddr, loopback, "localhost", 1)
	at := func(addr string) connect.Source {
		return tlsSource(addr, "&cluster=true", ca, ca.Issue("app"))
	}
	const both = "run --ttl 10m bar foo -- true" // bar is on the first node, foo on the second
	beginAt(t, at(nodes[0].TLSAddr), both).wait(0)
	nodes[0].Reconfigure(ca, ca.Issue("localhost"))
	beginAt(t, at(named), both).wait(0)
	nodes[1].Reconfigure(ca, ca.Issue("db"))
	wantRejected(t, at(named), "run foo -- true", "…"+nodes[1].TLSAddr+" has…another host…")
	nodes[0].Reconfigure(ca, ca.Issue("db"))
	beginAt(t, at(named), "--sni db "+both).wait(0)
}

func TestSkipVerifyWarnsOfIgnoredCA(t *testing.T) {
	t.Parallel()
	ca := redistest.NewCA(t)
	s := redistest.StartTLS(t, ca, redistest.NewCA(t).Issue("db"))
	source := tlsSource(s.TLSAddr, "&skip_verify=true", ca, ca.Issue("app"))
	beginAt(t, source, "ls --json").wait(0).reports("--cacert ($WARLOCK_TLS_CACERT) is ignored…")
}
