package doctest

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"testing"
	"time"

	"github.com/caddyserver/certmagic"
	"github.com/redis/go-redis/v9"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	domain   = "billing.example"
	certLock = "lock:certmagic:issue_cert_" + domain
)

// An authority is a fake CA that runs its task and then issues a certificate.
type authority task

func (authority) IssuerKey() string { return "authority" }

func (work authority) Issue(
	ctx context.Context, request *x509.CertificateRequest,
) (*certmagic.IssuedCertificate, error) {
	if err := work(ctx); err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: request.DNSNames,
		NotBefore: time.Now(), NotAfter: time.Now().AddDate(0, 3, 0),
	}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	der, err := x509.CreateCertificate(rand.Reader, template, template, request.PublicKey, key)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	return &certmagic.IssuedCertificate{Certificate: text}, err
}

func newStorage(t *testing.T) *certmagic.FileStorage {
	return &certmagic.FileStorage{Path: t.TempDir()}
}

// newCertmagic returns one server's config, which logs to s at all levels.
func newCertmagic(
	s *scenario, client *redis.Client, storage certmagic.Storage, issue task,
) *certmagic.Config {
	before := certmagic.Default.Storage
	defer func() { certmagic.Default.Storage = before }()
	certmagic.Default.Storage = storage
	locks := warlock.NewKeyed(client, "lock:certmagic:", 10*time.Second)
	certmagic.Default.Storage = lockedStorage{certmagic.Default.Storage, locks}

	encoder := zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig())
	logger := zap.New(zapcore.NewCore(encoder, zapcore.AddSync(&s.log), zap.DebugLevel))
	var config *certmagic.Config
	cache := certmagic.NewCache(certmagic.CacheOptions{
		GetConfigForCert: func(certmagic.Certificate) (*certmagic.Config, error) { return config, nil },
		Logger:           logger,
	})
	s.t.Cleanup(cache.Stop)
	issuers := []certmagic.Issuer{authority(issue)}
	config = certmagic.New(cache, certmagic.Config{Issuers: issuers, Logger: logger})
	return config
}

// obtain starts a server that needs the certificate. The authority takes 15 s.
func obtain(
	ctx context.Context, s *scenario, server string, client *redis.Client,
	storage certmagic.Storage,
) *certmagic.Config {
	config := newCertmagic(s, client, storage, s.work(server, 15*time.Second))
	s.start(server, func() error { return config.ManageSync(ctx, []string{domain}) })
	s.WaitIdle()
	return config
}

func TestCertmagic(t *testing.T) {
	runScenario(t, "one server requests the certificate", func(t *testing.T, s *scenario) {
		storage := newStorage(t)
		obtain(t.Context(), s, "a", s.Client(), storage)
		obtain(t.Context(), s, "b", s.Client(), storage)
		s.at(60)
		s.expect("0s a starts", "15s a finishes", "15s a returns nil", "15s b returns nil")
	})
	runScenario(t, "the lease is lost", func(t *testing.T, s *scenario) {
		storage, link := newStorage(t), new(redistest.Link)
		obtain(t.Context(), s, "a", link.Client(s.Server), storage)
		obtain(t.Context(), s, "b", s.Client(), storage)
		s.at(1)
		link.Down()
		s.at(60)
		s.expect("0s a starts", "10s b starts", "15s a finishes", "25s b finishes", "25s b returns nil")
		link.Up() // certmagic takes another lock to save the certificate
		s.at(90)
		s.expectUntimed("a returns nil")
		s.expectLog("lease lost while", "unable to unlock")
	})
	runScenario(t, "shutdown", func(t *testing.T, s *scenario) {
		config := obtain(t.Context(), s, "a", s.Client(), newStorage(t))
		certmagic.CleanUpOwnLocks(t.Context(), config.Logger)
		s.expectFree(certLock)
		s.at(60)
		s.expect("0s a starts", "15s a finishes", "15s a returns nil")
	})
	testWaits(t, func(ctx context.Context, s *scenario) {
		obtain(ctx, s, "a", s.Client(), newStorage(s.t))
	}, "a starts", "a finishes", "a returns nil")
	runScenario(t, "a stored certificate loads", func(t *testing.T, s *scenario) {
		storage := newStorage(t)
		obtain(t.Context(), s, "a", s.Client(), storage)
		s.at(20)
		s.Link.Down()
		obtain(t.Context(), s, "b", s.Client(), storage)
		s.expect("0s a starts", "15s a finishes", "15s a returns nil", "20s b returns nil")
	})
}

// certmagic skips optional work if TryLock finds the lock busy.
func TestCertmagicTryLock(t *testing.T) {
	runScenario(t, "busy, then free", func(t *testing.T, s *scenario) {
		locker := newCertmagic(s, s.Client(), newStorage(t), nil).Storage.(certmagic.TryLocker)
		s.hold("lock:certmagic:ari", time.Second)
		if ok, err := locker.TryLock(t.Context(), "ari"); ok || err != nil {
			t.Errorf("TryLock of a busy lock: %v, %v", ok, err)
		}
		s.at(1)
		if ok, err := locker.TryLock(t.Context(), "ari"); !ok || err != nil {
			t.Fatalf("TryLock of a free lock: %v, %v", ok, err)
		}
		fatalIf(t, locker.Unlock(t.Context(), "ari"))
	})
}

// A secretStorage has a password field, like a database-backed storage.
type secretStorage struct {
	certmagic.Storage
	Password string
}

// RenewLockLease must not be called: this storage does not hold the lock.
func (secretStorage) RenewLockLease(context.Context, string, time.Duration) error {
	return errors.New("not locked")
}

type stringerStorage struct{ secretStorage }

func (stringerStorage) String() string { return "redacted" }

type marshalerStorage struct{ secretStorage }

func (marshalerStorage) MarshalLogObject(zapcore.ObjectEncoder) error { return nil }

// certmagic logs its storage when it loads a certificate, cleans the storage, or fails to clean
// up a lock.
func TestCertmagicLogsNoPassword(t *testing.T) {
	const password = "hunter2"
	secret := func() secretStorage { return secretStorage{newStorage(t), password} }
	for _, storage := range []certmagic.Storage{
		secret(), stringerStorage{secret()}, marshalerStorage{secret()},
	} {
		runScenario(t, fmt.Sprintf("%T", storage), func(t *testing.T, s *scenario) {
			config := newCertmagic(s, s.Client(), storage, func(context.Context) error {
				s.Do("DEL", certLock) // so that the unlock fails
				return nil
			})
			// Loading is logged only if there are several issuers.
			config.Issuers = append(config.Issuers, config.Issuers[0])
			fatalIf(t, config.ObtainCertAsync(t.Context(), domain))
			fatalIf(t, config.ManageSync(t.Context(), []string{domain}))
			certmagic.CleanUpOwnLocks(t.Context(), config.Logger)
			options := certmagic.CleanStorageOptions{Logger: config.Logger}
			fatalIf(t, certmagic.CleanStorage(t.Context(), config.Storage, options))
			s.expectLog("loading managed certificate", "unable to clean up lock",
				"cleaning storage unit", fmt.Sprintf(`"storage":"%T"`, storage))
			if n := s.log.Count(password); n > 0 {
				t.Errorf("the password is logged %d times", n)
			}
		})
	}
}
