package connect

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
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
