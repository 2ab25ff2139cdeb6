package docs_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"math/big"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"

	"github.com/caddyserver/certmagic"
	"github.com/golang-migrate/migrate/v4"
	"github.com/golang-migrate/migrate/v4/database/stub"
	"github.com/golang-migrate/migrate/v4/source/iofs"
	"github.com/redis/go-redis/v9"
	"go.uber.org/zap"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An authority signs what it is asked to, once work is done.
type authority struct {
	key    *ecdsa.PrivateKey
	issued atomic.Int64
	work   func()
}

func (*authority) IssuerKey() string { return "authority" }

func (a *authority) Issue(
	_ context.Context, request *x509.CertificateRequest,
) (*certmagic.IssuedCertificate, error) {
	a.issued.Add(1)
	a.work()
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: request.DNSNames, NotAfter: time.Now().Add(time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, request.PublicKey, a.key)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	return &certmagic.IssuedCertificate{Certificate: text}, err
}

// Two servers want a certificate. One asks the authority, and the other one finds it done.
func TestCertmagicAsksOnce(t *testing.T) {
	s := redistest.Start(t)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	fatalIf(t, err)
	const lock = "certmagic:issue_cert_billing.example"
	a := &authority{key: key, work: func() { awaitQueue(t, s, lock) }}
	folder := t.TempDir()
	obtained := make(chan error)
	for range 2 {
		config := newCertmagic(t, s.Client(), folder, a)
		go func() { obtained <- config.ObtainCertSync(t.Context(), "billing.example") }()
	}
	for range 2 {
		fatalIf(t, receive(t, obtained, "a server has the certificate"))
	}
	if n := a.issued.Load(); n != 1 {
		t.Errorf("the authority was asked %d times, want 1", n)
	}
}

// newCertmagic returns the config of a server, whose storage is the page's.
func newCertmagic(
	t *testing.T, client redis.UniversalClient, folder string, issuer certmagic.Issuer,
) *certmagic.Config {
	t.Helper()
	before := certmagic.Default.Storage
	defer func() { certmagic.Default.Storage = before }()
	certmagic.Default.Storage = &certmagic.FileStorage{Path: folder}
	locks := warlock.NewKeyed(client, "certmagic:", 10*time.Second)
	certmagic.Default.Storage = lockedStorage{certmagic.Default.Storage, locks}

	var config *certmagic.Config
	cache := certmagic.NewCache(certmagic.CacheOptions{
		GetConfigForCert: func(certmagic.Certificate) (*certmagic.Config, error) { return config, nil },
		Logger:           zap.NewNop(),
	})
	t.Cleanup(cache.Stop)
	issuers := []certmagic.Issuer{issuer}
	config = certmagic.New(cache, certmagic.Config{Issuers: issuers, Logger: zap.NewNop()})
	return config
}

// certmagic tries to lock, and skips some work that another server does.
func TestCertmagicTries(t *testing.T) {
	s := redistest.Start(t)
	first := newCertmagic(t, s.Client(), t.TempDir(), nil).Storage
	second := newCertmagic(t, s.Client(), t.TempDir(), nil).Storage.(certmagic.TryLocker)
	fatalIf(t, first.Lock(t.Context(), "ari"))
	if ok, err := second.TryLock(t.Context(), "ari"); ok || err != nil {
		t.Errorf("TryLock of a taken lock: %v, %v", ok, err)
	}
	fatalIf(t, first.Unlock(t.Context(), "ari"))
	if ok, err := second.TryLock(t.Context(), "ari"); !ok || err != nil {
		t.Fatalf("TryLock of a free lock: %v, %v", ok, err)
	}
	fatalIf(t, second.Unlock(t.Context(), "ari"))
}

// A slowDatabase runs migrations, once work is done.
type slowDatabase struct {
	*stub.Stub
	work func()
}

func (d slowDatabase) SetVersion(version int, dirty bool) error {
	if dirty { // a migration begins
		d.work()
	}
	return d.Stub.SetVersion(version, dirty)
}

// Two processes migrate a database. One does, and the other one finds it done.
func TestMigrateRunsOnce(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		opened, err := new(stub.Stub).Open("stub://")
		fatalIf(t, err)
		shared := opened.(*stub.Stub)
		driver := slowDatabase{shared, func() { awaitQueue(t, s, "migrate:billing") }}
		migrated := make(chan error)
		for range 2 {
			client := s.Client()
			files, err := iofs.New(fstest.MapFS{"1_invoice.up.sql": {Data: []byte("CREATE")}}, ".")
			fatalIf(t, err)
			mu := warlock.NewMutex(client, "migrate:billing", 10*time.Second)
			m, err := migrate.NewWithInstance("files", files, "billing", lockedDriver{driver, mu})
			fatalIf(t, err)
			go func() { migrated <- m.Up() }()
		}
		found := map[error]int{}
		for range 2 {
			found[receive(t, migrated, "a process has migrated")]++
		}
		once := found[nil] == 1 && found[migrate.ErrNoChange] == 1
		if !once || !shared.EqualSequence([]string{"CREATE"}) {
			t.Errorf("the processes return %v, and run %q", found, shared.MigrationSequence)
		}
	})
}

// A process that waits gives up before migrate does, which would leave the lock taken.
func TestMigrateGivesUp(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Do("SET", "migrate:billing", "somebody")
		driver := lockedDriver{mu: warlock.NewMutex(s.Client(), "migrate:billing", 10*time.Second)}
		began := time.Now()
		err := driver.Lock()
		took := time.Since(began)
		if !errors.Is(err, context.DeadlineExceeded) || took != migrate.DefaultLockTimeout*2/3 {
			t.Errorf("Lock: %v after %v", err, took)
		}
	})
}
