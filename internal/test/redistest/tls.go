package redistest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A Cert is a certificate and its key, in PEM files.
type Cert struct {
	File, KeyFile string

	tb   TB
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// NewCA returns a new certificate authority.
func NewCA(tb TB) *Cert {
	tb.Helper()
	return (&Cert{tb: tb}).sign(&x509.Certificate{
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
		NotAfter: time.Now().Add(24 * time.Hour),
	})
}

// Issue returns a certificate for host, which a server or a client can use.
func (ca *Cert) Issue(host string) *Cert {
	return ca.IssueUntil(host, time.Now().Add(24*time.Hour))
}

// IssueUntil is like Issue for a certificate that expires at end.
func (ca *Cert) IssueUntil(host string, end time.Time) *Cert {
	if ip := net.ParseIP(host); ip != nil {
		return ca.sign(&x509.Certificate{NotAfter: end, IPAddresses: []net.IP{ip}})
	}
	return ca.sign(&x509.Certificate{NotAfter: end, DNSNames: []string{host}})
}

// sign completes and signs template. If ca has no key, the certificate signs itself.
func (ca *Cert) sign(template *x509.Certificate) *Cert {
	check := func(err error) {
		if err != nil {
			ca.tb.Fatal(err)
		}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(err)
	template.Subject = pkix.Name{CommonName: rand.Text()}
	template.NotBefore = time.Now().Add(-24 * time.Hour)
	parent, signer := ca.cert, ca.key
	if signer == nil {
		parent, signer = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	check(err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	check(err)
	dir := ca.tb.TempDir()
	c := &Cert{
		File: filepath.Join(dir, "cert.pem"), KeyFile: filepath.Join(dir, "key.pem"),
		tb: ca.tb, key: key,
	}
	c.cert, err = x509.ParseCertificate(der)
	check(err)
	for file, block := range map[string]*pem.Block{
		c.File: {Type: "CERTIFICATE", Bytes: der}, c.KeyFile: {Type: "PRIVATE KEY", Bytes: keyDER},
	} {
		check(os.WriteFile(file, pem.EncodeToMemory(block), 0o600))
	}
	return c
}

// ClientTLS returns the configuration of a client that trusts ca and presents own. It uses only
// their files, so it also works in another process.
func ClientTLS(ca, own *Cert) (*tls.Config, error) {
	pair, err := tls.LoadX509KeyPair(own.File, own.KeyFile)
	if err != nil {
		return nil, err
	}
	trusted, err := os.ReadFile(ca.File)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(trusted) {
		return nil, fmt.Errorf("%s has no certificate", ca.File)
	}
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}, nil
}

// A TLSServer is a real server with a second port, which uses TLS and requires a client
// certificate. Addr and Admin do not use TLS.
type TLSServer struct {
	*Server
	TLSAddr string
}

// StartTLS starts a server with args that presents own and trusts the clients of ca. It skips
// the test if the server is built without TLS.
func StartTLS(tb TB, ca, own *Cert, args ...string) TLSServer {
	tb.Helper()
	addr, flags := tlsArgs(tb, ca, own)
	return TLSServer{Start(tb, append(flags, args...)...), addr}
}

// StartTLSCluster is like StartTLS for a cluster of two nodes.
func StartTLSCluster(tb TB, ca, own *Cert) (nodes [2]TLSServer) {
	tb.Helper()
	for i := range nodes {
		addr, flags := tlsArgs(tb, ca, own)
		nodes[i] = TLSServer{StartNode(tb, append(flags, "--tls-cluster", "yes")...), addr}
	}
	Cluster(tb, nodes[0].asPeer(), nodes[1].asPeer())
	return nodes
}

// StartTLSSentinel is like StartTLS for a Sentinel that monitors s under the name master.
func (s TLSServer) StartTLSSentinel(master string, ca, own *Cert) TLSServer {
	s.tb.Helper()
	addr, flags := tlsArgs(s.tb, ca, own)
	flags = append(flags, "--tls-replication", "yes")
	return TLSServer{s.asPeer().StartSentinel(master, flags...), addr}
}

// Reconfigure makes s present own and trust the clients of ca, and disconnects all but Admin.
func (s TLSServer) Reconfigure(ca, own *Cert) {
	s.tb.Helper()
	s.Do("CONFIG", "SET", "tls-cert-file", own.File, "tls-key-file", own.KeyFile,
		"tls-ca-cert-file", ca.File)
	s.Do("CLIENT", "KILL", "LADDR", s.TLSAddr)
}

// Connections returns the IDs of the connections to the TLS port, except for subscriptions.
func (s TLSServer) Connections() (ids []string) {
	s.tb.Helper()
	for line := range strings.Lines(fmt.Sprint(s.Do("CLIENT", "LIST", "TYPE", "normal"))) {
		if strings.Contains(line, " laddr="+s.TLSAddr+" ") {
			ids = append(ids, strings.TrimPrefix(strings.Fields(line)[0], "id="))
		}
	}
	return ids
}

// asPeer returns s as other servers address it.
func (s TLSServer) asPeer() *Server { return &Server{Addr: s.TLSAddr, Admin: s.Admin, tb: s.tb} }

// tlsArgs returns a free address, and the arguments that make a server use TLS there.
func tlsArgs(tb TB, ca, own *Cert) (addr string, args []string) {
	tb.Helper()
	requireServer(tb)
	if !hasTLS() {
		tb.Skipf("%s is built without TLS", serverPath())
	}
	port := strconv.Itoa(freePort(tb, busOffset))
	return "127.0.0.1:" + port, []string{
		"--tls-port", port, "--tls-ca-cert-file", ca.File,
		"--tls-cert-file", own.File, "--tls-key-file", own.KeyFile,
	}
}

// hasTLS reports whether the server program supports TLS.
var hasTLS = sync.OnceValue(func() bool {
	// Without a port, the server exits in any case.
	out, _ := exec.Command(serverPath(), "--port", "0", "--tls-port", "0").CombinedOutput()
	return !strings.Contains(string(out), "Bad directive")
})
