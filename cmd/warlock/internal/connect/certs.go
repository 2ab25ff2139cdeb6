package connect

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"strings"
)

// A setting is the value of a TLS flag, or else of its variable.
type setting struct {
	name  string // for messages
	value string
}

func (s setting) String() string { return s.name + " " + s.value }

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
		certs, err := t.caCert.readPEM()
		if err != nil {
			return nil, err
		}
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(certs) {
			return nil, fmt.Errorf("%v has no certificate in PEM format", t.caCert)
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
	keyFile := t.key
	if keyFile.value == "" {
		keyFile = t.cert
	}
	certs, certErr := t.cert.readPEM()
	key, keyErr := keyFile.readPEM()
	if err := cmp.Or(certErr, keyErr); err != nil {
		return pair, err
	}
	pair, err = tls.X509KeyPair(certs, key)
	switch {
	case err == nil:
		return pair, nil
	case bytes.Contains(key, []byte("ENCRYPTED")): // err is a dump of ASN.1 tags
		return pair, fmt.Errorf("%v has an encrypted key: decrypt it with openssl pkey", keyFile)
	case t.key.value == "":
		return pair, fmt.Errorf("%v without --key: %w", t.cert, err)
	}
	return pair, fmt.Errorf("%v with %v: %w", t.cert, t.key, err)
}

// readPEM returns the contents of the file s.
func (s setting) readPEM() ([]byte, error) {
	text, err := ReadSecret(s.value)
	if failed, ok := errors.AsType[*fs.PathError](err); ok { // the "name" may be a pasted key
		return nil, fmt.Errorf("%s must name a readable file: %w", s.name, failed.Err)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.name, err)
	}
	// Files that were joined may each have a byte order mark.
	data := []byte(strings.ReplaceAll(text, "\uFEFF", "\n"))
	// crypto/tls and x509 would silently skip a block that they cannot decode.
	rest := data
	for range strings.Count(text, "-----BEGIN") {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			return nil, fmt.Errorf("%v has a PEM block that is incomplete, indented or damaged", s)
		}
	}
	return data, nil
}
