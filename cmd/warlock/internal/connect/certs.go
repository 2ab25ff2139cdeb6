package connect

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"strings"
)

// maxPEM is the maximum size of a PEM file, in bytes. A system's CA bundle has about 200 KiB.
const maxPEM = 4 << 20

// A setting is the value of a TLS flag, or else of its variable.
type setting struct {
	name  string // for messages
	value string
}

// tlsSettings are the TLS flags in effect.
type tlsSettings struct{ caCert, cert, key, sni setting }

// tlsSettings returns the settings for a URL with the given scheme. It reads the files
// once, so that a bad one is reported before connecting.
func (s Source) tlsSettings(scheme string) (t tlsSettings, err error) {
	for _, f := range []struct {
		to          *setting
		flag, value string
	}{
		{&t.caCert, "cacert", s.CACert}, {&t.cert, "cert", s.Cert},
		{&t.key, "key", s.Key}, {&t.sni, "sni", s.SNI},
	} {
		*f.to = setting{"--" + f.flag, f.value}
		variable := "WARLOCK_TLS_" + strings.ToUpper(f.flag)
		switch {
		case scheme != "rediss" && f.value != "":
			return t, fmt.Errorf("--%s requires TLS: use a rediss:// URL", f.flag)
		case scheme == "rediss" && f.value == "" && s.Env(variable) != "":
			*f.to = setting{"--" + f.flag + " ($" + variable + ")", s.Env(variable)}
		}
	}
	if _, err := t.roots(); err != nil {
		return t, err
	}
	_, err = t.certificate()
	return t, err
}

// roots returns the trusted CAs, or nil for the system's. After one success it cannot fail.
func (t tlsSettings) roots() (*x509.CertPool, error) {
	if t.caCert.value == "" {
		return nil, nil
	}
	return lastGood(t.caCert, func() (*x509.CertPool, error) {
		certs, err := t.caCert.readPEM("CERTIFICATE")
		if err != nil {
			return nil, err
		}
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(certs) {
			return nil, t.caCert.problem("has no valid certificate")
		}
		return pool, nil
	})
}

// certificate returns the client's certificate, which is empty if none is set. After one
// success it cannot fail.
func (t tlsSettings) certificate() (tls.Certificate, error) {
	switch {
	case t.cert.value != "":
		return lastGood([2]setting{t.cert, t.key}, t.readCertificate)
	case t.key.value != "":
		return tls.Certificate{}, fmt.Errorf("%s requires --cert", t.key.name)
	}
	return tls.Certificate{}, nil
}

func (t tlsSettings) readCertificate() (pair tls.Certificate, err error) {
	certs, err := t.cert.readPEM("CERTIFICATE")
	if err != nil {
		return pair, err
	}
	from := t.key
	if from.value == "" {
		from = t.cert
	}
	key, err := from.readPEM("PRIVATE KEY")
	switch {
	case errors.Is(err, errNoBlock) && t.key.value == "":
		return pair, t.cert.problem("has no private key: set --key")
	case err != nil:
		return pair, err
	case strings.Contains(string(key), "ENCRYPTED PRIVATE KEY"),
		strings.Contains(string(key), "Proc-Type: 4,ENCRYPTED"):
		return pair, from.problem("has an encrypted key: decrypt it with openssl pkey")
	}
	if pair, err = tls.X509KeyPair(certs, key); err != nil {
		// The parser's errors may quote parts of the key.
		return pair, from.problem("has no valid key for the first certificate in " + t.cert.value)
	}
	return pair, nil
}

var errNoBlock = errors.New("in PEM format")

// readPEM returns the blocks in the file s whose type ends in kind. There is at least one.
func (s setting) readPEM(kind string) (blocks []byte, err error) {
	text, err := readText(s.value, maxPEM)
	var open *fs.PathError
	if errors.As(err, &open) && mayBeKey(s.value) {
		return nil, fmt.Errorf("%s: %w (give its name, not its contents)", s.name, open.Err)
	} else if err != nil {
		return nil, fmt.Errorf("%s: %w", s.name, err)
	}
	// Pasted text may be indented, and joined files may each have a byte order mark.
	var rest []byte
	isBreak := func(r rune) bool { return r == '\n' || r == '\r' || r == '\uFEFF' }
	for line := range strings.FieldsFuncSeq(text, isBreak) {
		rest = append(rest, strings.TrimSpace(line)+"\n"...)
	}
	for range strings.Count(text, "-----BEGIN") {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			return nil, s.problem("has an incomplete or damaged PEM block")
		}
		if strings.HasSuffix(block.Type, kind) {
			blocks = append(blocks, pem.EncodeToMemory(block)...)
		}
	}
	if blocks == nil {
		return nil, fmt.Errorf("%w %w", s.problem("has no "+strings.ToLower(kind)), errNoBlock)
	}
	return blocks, nil
}

// mayBeKey reports whether a file name may really be a key, as PEM or in base64.
func mayBeKey(name string) bool {
	return strings.Contains(name, "-----") || strings.Contains(name, "\n") ||
		len(name) >= 64 && !strings.ContainsAny(name, `.-_\`)
}

// problem returns an error that says what is wrong with the file s.
func (s setting) problem(what string) error {
	return fmt.Errorf("%s: %s %s", s.name, s.value, what)
}
