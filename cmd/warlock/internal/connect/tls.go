package connect

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// A tlsDialer opens TLS connections, with the current contents of the certificate files.
// Its errors say which flag to change.
type tlsDialer struct {
	settings tlsSettings
	config   *tls.Config // from the URL; its ServerName is the URL's host, if it has only one
	timeout  time.Duration
	answered *atomic.Bool // a server has answered a handshake, so the scheme is right
}

// dial returns a connection on which each side has accepted the other's certificate. If
// one has not, the error is a *CertificateError.
func (d tlsDialer) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if d.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, d.timeout)
		defer cancel()
	}
	conn, asked, err := d.handshake(ctx, network, addr, tls.VersionTLS13)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, d.timedOut(addr, err)
	}
	if err == nil || errors.As(err, new(*CertificateError)) {
		d.answered.Store(true)
	}
	if err != nil || !asked || conn.(*tls.Conn).ConnectionState().Version < tls.VersionTLS13 {
		return conn, err
	}
	// In TLS 1.3, the server checks the client's certificate after the client's handshake.
	if err = ping(ctx, conn); err == nil {
		return conn, nil
	}
	_ = conn.Close()
	if isRefusal(err) {
		return nil, d.clientRejected(addr, err)
	}
	// A reset can destroy the server's alert, but a proxy whose Redis is down resets too.
	// TLS 1.2 tells them apart, because there a refusal fails the handshake.
	second, _, verdict := d.handshake(ctx, network, addr, tls.VersionTLS12)
	if verdict == nil {
		_ = second.Close()
	} else if errors.As(verdict, new(*CertificateError)) {
		err = verdict
	}
	return nil, err
}

// timedOut explains err, a timeout of handshake. A plaintext server accepts the connection and
// never replies, so the scheme is in doubt only if that is all that has been seen.
func (d tlsDialer) timedOut(addr string, err error) error {
	if op, ok := errors.AsType[*net.OpError](err); d.answered.Load() || ok && op.Op == "dial" {
		return fmt.Errorf("TLS connection to %s timed out: %w", addr, err)
	}
	return fmt.Errorf("TLS connection to %s timed out (use redis:// instead of "+
		"rediss:// if the port does not use TLS): %w", addr, err)
}

// handshake connects to addr, and reports whether the server asked for a certificate.
func (d tlsDialer) handshake(
	ctx context.Context, network, addr string, maxVersion uint16,
) (conn net.Conn, asked bool, err error) {
	names := d.names(addr)
	config := d.config.Clone()
	config.MaxVersion, config.ServerName = maxVersion, names[0]
	if net.ParseIP(names[0]) != nil { // SNI cannot carry an IP address
		config.ServerName = names[len(names)-1]
	}
	if !config.InsecureSkipVerify {
		config.InsecureSkipVerify = true // crypto/tls can verify only one name
		config.VerifyConnection = func(s tls.ConnectionState) error {
			return d.verify(addr, names, s.PeerCertificates)
		}
	}
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		asked = true
		cert, err := d.settings.certificate()
		return &cert, err
	}
	conn, err = redis.NewDialer(&redis.Options{TLSConfig: config})(ctx, network, addr)
	if asked && isRefusal(err) {
		err = d.clientRejected(addr, err)
	}
	return conn, asked, err
}

// names returns the names of which the certificate at addr must have one. The URL's only host
// counts for all servers, because hosted Clusters announce IP addresses that no certificate has.
func (d tlsDialer) names(addr string) []string {
	if d.settings.sni.value != "" {
		return []string{d.settings.sni.value}
	}
	host, _, _ := net.SplitHostPort(addr) // if addr is invalid, the dial fails
	host = cmp.Or(host, "localhost")
	return []string{host, cmp.Or(d.config.ServerName, host)}
}

// verify checks the server's certificates, of which crypto/tls guarantees at least one.
func (d tlsDialer) verify(addr string, names []string, chain []*x509.Certificate) error {
	roots, err := d.settings.roots()
	if err != nil {
		return err
	}
	options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
	for _, cert := range chain[1:] {
		options.Intermediates.AddCert(cert)
	}
	if _, err := chain[0].Verify(options); err != nil {
		advice := "set " + d.settings.caCert.name + " to a file that includes its CA"
		switch invalid, ok := errors.AsType[x509.CertificateInvalidError](err); {
		case ok && invalid.Reason == x509.Expired:
			advice = "check the clock, and renew it or the CA in " + d.settings.caCert.name
		case ok && invalid.Reason == x509.IncompatibleUsage:
			advice = "reissue it for server authentication"
		}
		return &CertificateError{addr, "has a certificate that cannot be verified", err, advice}
	}
	err = chain[0].VerifyHostname(names[0])
	if err == nil || chain[0].VerifyHostname(names[len(names)-1]) == nil {
		return nil
	}
	advice := "set " + d.settings.sni.name + " to a name in the certificate"
	if len(chain[0].DNSNames) > 0 {
		advice += fmt.Sprintf(", such as %q", chain[0].DNSNames[0])
	} else if len(chain[0].IPAddresses) == 0 {
		advice = "reissue it with one, or add the URL option skip_verify=true, " +
			"which accepts any certificate and so lets others impersonate the server"
		return &CertificateError{addr, "has a certificate without a subjectAltName", err, advice}
	}
	return &CertificateError{addr, "has a certificate for another host", err, advice}
}

// clientRejected explains the alert with which the server at addr refused this client.
func (d tlsDialer) clientRejected(addr string, alert error) error {
	if d.settings.cert.value == "" {
		return &CertificateError{addr, "requires a client certificate", alert, "set --cert and --key"}
	}
	return &CertificateError{
		addr, "refused the client certificate", alert,
		"set " + d.settings.cert.name + " to a current certificate from a CA that it trusts",
	}
}

// isRefusal reports whether err is a TLS alert from the server that blames the client.
func isRefusal(err error) bool {
	var op *net.OpError // crypto/tls does not export the type of its alerts
	return errors.As(err, &op) && op.Op == "remote error" && op.Err.Error() != "tls: internal error"
}

// ping waits for any reply to a PING, and leaves conn ready for the next command.
func ping(ctx context.Context, conn net.Conn) error {
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
	_, _ = io.WriteString(conn, "*1\r\n$4\r\nPING\r\n") // if it fails, the read says why
	line, err := bufio.NewReader(conn).ReadSlice('\n')
	if !stop() {
		return fmt.Errorf("no reply from %s: %w", conn.RemoteAddr(), ctx.Err())
	}
	if strings.HasPrefix(string(line), "-DENIED") {
		return deniedError(strings.TrimSpace(string(line[1:])))
	}
	return err
}

// A deniedError is what a server in protected mode replies before it closes the connection.
type deniedError string

func (e deniedError) Error() string { return string(e) }

// RedisError implements [redis.Error].
func (deniedError) RedisError() {}
