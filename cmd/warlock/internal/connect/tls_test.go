package connect

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func textOf(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestTLSFiles(t *testing.T) {
	ca := redistest.NewCA(t)
	own := ca.Issue("app")
	cert, key := textOf(t, own.File), textOf(t, own.KeyFile)
	keyLine := strings.Split(key, "\n")[1]
	file := func(text string) string { return writeFile(t, text) }
	scrambled := strings.Replace(key, keyLine, strings.Repeat("A", len(keyLine)), 1)
	legacy := strings.Replace(scrambled, "\n", "\nProc-Type: 4,ENCRYPTED\n\n", 1)
	for i, c := range []struct {
		source     Source
		flag, says string
	}{
		{Source{Cert: file(key + cert)}, "", ""},
		{Source{CACert: file(strings.Repeat(cert, 500))}, "", ""},
		{Source{CACert: ca.File + ".none"}, "--cacert", "no such file"},
		{Source{CACert: own.KeyFile}, "--cacert", "has no certificate in PEM format"},
		{Source{CACert: file(cert + cert[:100])}, "--cacert", "incomplete"},
		{Source{CACert: file(cert + "  " + cert + cert)}, "--cacert", "indented"},
		{Source{Cert: own.File}, "--cert", "without --key"},
		{Source{Key: own.KeyFile}, "--key", "requires --cert"},
		{Source{Cert: own.File, Key: ca.KeyFile}, "--cert", "does not match"},
		{Source{Cert: own.File, Key: file(keyLine)}, "--cert", "PEM data in key input"},
		{Source{Cert: own.File, Key: key}, "--key", "must name a readable file"},
		{Source{Cert: own.File, Key: keyLine}, "--key", "must name a readable file"},
		{Source{Cert: own.File, Key: file(strings.ReplaceAll(key, "\n", " "))},
			"--key", "damaged"},
		{Source{Cert: own.File, Key: file(legacy)}, "--key", "encrypted"},
		{Source{Cert: file(cert + strings.ReplaceAll(scrambled, " PRIVATE", " ENCRYPTED PRIVATE"))},
			"--cert", "encrypted"},
	} {
		_, err := c.source.tlsSettings("rediss")
		text := fmt.Sprint(err)
		if (err == nil) != (c.says == "") || !strings.HasPrefix(text, c.flag) ||
			!strings.Contains(text, c.says) || strings.Contains(text, keyLine) {
			t.Errorf("case %d: %v, want %s and %q", i, err, c.flag, c.says)
		}
	}
}

// Files from Windows give the same result as clean ones, also after they have been joined.
func TestFileEncodings(t *testing.T) {
	ca, other := redistest.NewCA(t), redistest.NewCA(t)
	own := ca.Issue("app")
	clean, err := Source{CACert: writeFile(t, textOf(t, other.File)+textOf(t, ca.File))}.
		tlsSettings("rediss")
	if err != nil {
		t.Fatal(err)
	}
	wantRoots, _ := clean.roots()
	for name, e := range map[string]encoding.Encoding{
		"UTF-8": unicode.UTF8, "UTF-8 with a mark": unicode.UTF8BOM,
		"UTF-16LE": unicode.UTF16(unicode.LittleEndian, unicode.UseBOM),
		"UTF-16BE": unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
	} {
		save := func(text string) string {
			saved, _ := e.NewEncoder().String(strings.ReplaceAll(text, "\n", "\r\n"))
			return saved
		}
		if got, err := secret(writeFile(t, save("ä€𝄞 \n"))); got != "ä€𝄞 " {
			t.Errorf("%s: the password is %q, %v", name, got, err)
		}
		settings, err := Source{
			CACert: writeFile(t, save(textOf(t, other.File))+save(textOf(t, ca.File))),
			Cert:   writeFile(t, save(textOf(t, own.File))+save(textOf(t, own.KeyFile))),
		}.tlsSettings("rediss")
		if roots, _ := settings.roots(); err != nil || !roots.Equal(wantRoots) {
			t.Errorf("%s: %v, or a CA is missing", name, err)
		}
	}
}

func TestTLSVariablesNeedTLS(t *testing.T) {
	env := environment{"WARLOCK_TLS_CACERT": "/missing", "WARLOCK_TLS_KEY": "/missing"}
	for url, fails := range map[string]bool{
		"redis://a": false, "unix:///a": false, "rediss://a": true,
	} {
		if _, _, _, err := (Source{URL: url, Getenv: env.get}).resolve(); (err != nil) != fails {
			t.Errorf("%s: %v", url, err)
		}
	}
}

// While its files are being replaced, the last complete pair applies.
func TestCertificateIsReadAgain(t *testing.T) {
	ca := redistest.NewCA(t)
	own, next := ca.Issue("old"), ca.Issue("new")
	settings, err := Source{CACert: ca.File, Cert: own.File, Key: own.KeyFile}.tlsSettings("rediss")
	if err != nil {
		t.Fatal(err)
	}
	cert, key := textOf(t, next.File), textOf(t, next.KeyFile)
	for i, step := range []struct{ file, text, want string }{
		{ca.File, cert[:100], "old"}, {own.File, "", "old"}, {own.File, cert, "old"},
		{own.KeyFile, key[:100], "old"}, {own.KeyFile, key, "new"},
		{own.File, cert + cert[:100], "new"},
	} {
		if err := os.WriteFile(step.file, []byte(step.text), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := settings.certificate()
		if err != nil || got.Leaf.DNSNames[0] != step.want {
			t.Errorf("step %d: %v, or not the %s certificate", i, err, step.want)
		}
		if roots, err := settings.roots(); roots == nil {
			t.Errorf("step %d: no roots: %v", i, err)
		}
	}
}

// startResetter starts a server that resets each connection after the handshake. In TLS 1.3,
// it does so instead of sending an alert.
func startResetter(t *testing.T, own *redistest.Cert, auth tls.ClientAuthType) (addr string) {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(own.File, own.KeyFile)
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	config := &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: auth}
	lax := config.Clone()
	lax.ClientAuth = tls.RequestClientCert
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if hello.SupportedVersions[0] == tls.VersionTLS13 {
			return lax, nil
		}
		return nil, nil
	}
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			server := tls.Server(conn, config)
			_, _ = server.Read(make([]byte, 1))
			if server.ConnectionState().HandshakeComplete {
				_ = conn.(*net.TCPConn).SetLinger(0)
			}
			conn.Close()
		}
	}()
	return listener.Addr().String()
}

// A reset may hide a refusal, or come from a proxy whose Redis is down.
func TestResetAfterHandshake(t *testing.T) {
	t.Parallel()
	ca := redistest.NewCA(t)
	for auth, want := range map[tls.ClientAuthType]bool{
		tls.RequireAnyClientCert: true, tls.RequestClientCert: false,
	} {
		addr := startResetter(t, ca.Issue("127.0.0.1"), auth)
		url := "rediss://" + addr + "?dial_timeout=1m&max_retries=-1"
		_, err := whoAmI(t, Source{URL: url, CACert: ca.File}, nil)
		if err == nil || errors.As(err, new(*CertificateError)) != want {
			t.Errorf("%v: %v", auth, err)
		}
	}
}

// With a second Sentinel or node, a rejection alone decides nothing.
func TestWhenRejectionIsPermanent(t *testing.T) {
	rejection, down := &CertificateError{addr: "a"}, errors.New("connection refused")
	for events, want := range map[string]bool{
		"reject fail": true, "down outage reject fail": true, "accept-other reject fail": true,
		"reject accept-other outage": false,
		"reject":                     false, "down outage": false, "accept reject fail": false,
		"reject accept fail": false, "accept-other reply reject fail": false,
	} {
		got := false
		w := newRejectionWatch(func(error) { got = true })
		for event := range strings.FieldsSeq(events) {
			map[string]func(){
				"accept":       func() { w.onDial("a", nil) },
				"accept-other": func() { w.onDial("b", nil) },
				"reject":       func() { w.onDial("a", rejection) },
				"down":         func() { w.onDial("a", down) },
				"reply":        func() { _ = w.onResult(nil) },
				"fail":         func() { _ = w.onResult(fmt.Errorf("dial: %w", rejection)) },
				"outage":       func() { _ = w.onResult(down) },
			}[event]()
		}
		if got != want {
			t.Errorf("%s: permanent is %v, want %v", events, got, want)
		}
	}
}

func TestCertificateWithoutSubjectAltName(t *testing.T) {
	ca := redistest.NewCA(t) // its own certificate has only a common name
	pair, err := tls.LoadX509KeyPair(ca.File, ca.KeyFile)
	if err != nil {
		t.Fatal(err)
	}
	d := tlsDialer{settings: tlsSettings{caCert: setting{name: "--cacert", value: ca.File}}}
	err = d.verify("db:6379", []string{"db"}, []*x509.Certificate{pair.Leaf})
	for _, want := range []string{"subjectAltName", "skip_verify=true", "impersonate"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func TestSkipVerifyWarning(t *testing.T) {
	ca := redistest.NewCA(t)
	for _, base := range []string{"rediss://a?", "rediss://a,b?", "rediss://a?master=m&"} {
		for options, want := range map[string]int{
			"": 0, "skip_verify": 0, "skip_verify=false": 0,
			"skip_verify=true": 1, "skip_verify=1": 1,
		} {
			s := Source{URL: base + options, SNI: "db", Getenv: environment{}.get}
			if got := s.Warnings(); len(got) != 0 {
				t.Errorf("%s without a CA: %q", s.URL, got)
			}
			s.CACert = ca.File
			if got := s.Warnings(); len(got) != want {
				t.Errorf("%s: %q, want %d warnings", s.URL, got, want)
			}
		}
	}
}
