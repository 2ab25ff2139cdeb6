package connect

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A manualDeadline is a context whose deadline passes when done is closed.
type manualDeadline struct {
	context.Context
	done chan struct{}
}

func (c manualDeadline) Done() <-chan struct{} { return c.done }

func (c manualDeadline) Err() error {
	select {
	case <-c.done:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

// dialServedBy dials l, and passes the server's end to serve. If serve calls expire, the dial
// times out.
func dialServedBy(dial DialFunc, l net.Listener, serve func(c net.Conn, expire func())) error {
	ctx := manualDeadline{context.Background(), make(chan struct{})}
	go func() {
		if conn, err := l.Accept(); err == nil {
			defer conn.Close()
			serve(conn, func() { close(ctx.done) })
			_, _ = io.Copy(io.Discard, conn)
		}
	}()
	conn, err := dial(ctx, "tcp", l.Addr().String())
	if err == nil {
		conn.Close()
	}
	return err
}

// The scheme is in doubt only if the port is open, and no handshake has ever been answered.
func TestTimeoutAdvice(t *testing.T) {
	ca := redistest.NewCA(t)
	own := ca.Issue("127.0.0.1")
	pair, pairErr := tls.LoadX509KeyPair(own.File, own.KeyFile)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err := errors.Join(pairErr, err); err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	hang := func(c net.Conn, expire func()) {
		_, _ = c.Read(make([]byte, 1))
		expire()
	}
	answer := func(c net.Conn, _ func()) {
		_ = tls.Server(c, &tls.Config{Certificates: []tls.Certificate{pair}}).Handshake()
	}
	check := func(when string, err error, want string) {
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", when, err, want)
		}
	}
	past, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	for name, trusted := range map[string]*redistest.Cert{"good": ca, "bad": redistest.NewCA(t)} {
		source := Source{URL: "rediss://127.0.0.1?dial_timeout=1h", CACert: trusted.File}
		dial := withDefaults(t, source).(*redis.Client).Options().Dialer
		_, err := dial(past, "tcp", l.Addr().String())
		check("without a connection", err, "timed out: ")
		check("at first", dialServedBy(dial, l, hang), "timed out (use redis://")
		_ = dialServedBy(dial, l, answer)
		check("after a "+name+" certificate", dialServedBy(dial, l, hang), "timed out: ")
	}
}

// The certificate is trusted, so another CA would not help.
func TestAdviceForACertificateOfAClient(t *testing.T) {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{
		NotAfter: time.Now().AddDate(1, 0, 0), DNSNames: []string{"db"},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	der, createErr := x509.CreateCertificate(rand.Reader, template, template, public, private)
	cert, err := x509.ParseCertificate(der)
	if err := errors.Join(createErr, err); err != nil {
		t.Fatal(err)
	}
	file := writeFile(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	d := tlsDialer{settings: tlsSettings{caCert: setting{name: "--cacert", value: file}}}
	err = d.verify("db:6379", []string{"db"}, []*x509.Certificate{cert})
	if !strings.HasSuffix(fmt.Sprint(err), ": reissue it for server authentication") {
		t.Error(err)
	}
}
