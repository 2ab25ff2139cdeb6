package doctest

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/golang-migrate/migrate/v4"
	"github.com/golang-migrate/migrate/v4/database"
	"github.com/golang-migrate/migrate/v4/database/stub"
	_ "github.com/golang-migrate/migrate/v4/source/file"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// A schema is the state of a database that several processes share.
type schema struct {
	mu      sync.Mutex
	version int
	dirty   bool
}

// A slowDriver is one process's driver. It locks only within the process, and takes 15 s to run a
// migration.
type slowDriver struct {
	*stub.Stub
	schema   *schema
	scenario *scenario
	process  string
}

// slowDrivers maps URLs to drivers.
var slowDrivers sync.Map

func init() { database.Register("slow", slowDriver{}) }

func (slowDriver) Open(url string) (database.Driver, error) {
	driver, _ := slowDrivers.LoadAndDelete(url)
	return driver.(slowDriver), nil
}

func (d slowDriver) Run(migration io.Reader) error {
	_, err := io.Copy(io.Discard, migration)
	time.Sleep(15 * time.Second)
	return err
}

func (d slowDriver) Version() (int, bool, error) {
	d.schema.mu.Lock()
	defer d.schema.mu.Unlock()
	return d.schema.version, d.schema.dirty, nil
}

func (d slowDriver) SetVersion(version int, dirty bool) error {
	d.schema.mu.Lock()
	defer d.schema.mu.Unlock()
	d.schema.version, d.schema.dirty = version, dirty
	if !dirty {
		d.scenario.record("%s applies %d", d.process, version)
	}
	return nil
}

func newSchema() *schema { return &schema{version: database.NilVersion} }

// startMigrate starts a process with two migrations. The second is empty and takes no time,
// because migrate leaks the goroutine that prefetches a migration that it never runs.
func startMigrate(
	ctx context.Context, s *scenario, process string, client *redis.Client, db *schema,
) {
	dir := s.t.TempDir()
	for _, file := range []string{"1_invoice.up.sql", "2_index.down.sql"} {
		fatalIf(s.t, os.WriteFile(filepath.Join(dir, file), []byte("SELECT 1"), 0o600))
	}
	sourceURL, databaseURL := "file://"+filepath.ToSlash(dir), "slow://"+process
	slowDrivers.Store(databaseURL, slowDriver{new(stub.Stub), db, s, process})
	s.start(process, func() error {
		mu := warlock.NewMutex(client, "lock:migrate:billing", 10*time.Second)
		err := mu.Do(ctx, func(ctx context.Context) error {
			m, err := migrate.New(sourceURL, databaseURL) // a stopped Migrate cannot be reused
			if err != nil {
				return err
			}
			defer m.Close()
			context.AfterFunc(ctx, func() { close(m.GracefulStop) })
			if err := m.Up(); err != nil && !errors.Is(err, migrate.ErrNoChange) {
				return err
			}
			return ctx.Err() // Up returns nil if it was stopped
		})
		return err
	})
	s.WaitIdle()
}

func TestMigrate(t *testing.T) {
	runScenario(t, "one process migrates", func(t *testing.T, s *scenario) {
		db := newSchema()
		startMigrate(t.Context(), s, "a", s.Client(), db)
		startMigrate(t.Context(), s, "b", s.Client(), db)
		s.at(60)
		s.expect("15s a applies 1", "15s a applies 2", "15s a returns nil", "15s b returns nil")
	})
	runScenario(t, "the lease is lost", func(t *testing.T, s *scenario) {
		db := newSchema()
		startMigrate(t.Context(), s, "a", s.partitioned(), db)
		s.at(11)
		startMigrate(t.Context(), s, "b", s.Client(), db)
		s.at(20)
		startMigrate(t.Context(), s, "b", s.Client(), db)
		s.at(60)
		s.expect("11s b returns "+migrate.ErrDirty{Version: 1}.Error(),
			"15s a applies 1", "15s a returns ErrLeaseLost", "20s b applies 2", "20s b returns nil")
	})
	runScenario(t, "shutdown", func(t *testing.T, s *scenario) {
		db := newSchema()
		startMigrate(s.shutdown(time.Second), s, "a", s.Client(), db)
		startMigrate(t.Context(), s, "b", s.Client(), db)
		s.at(60)
		s.expect("15s a applies 1", "15s a returns Canceled", "15s b applies 2", "15s b returns nil")
	})
	testWaits(t, func(ctx context.Context, s *scenario) {
		startMigrate(ctx, s, "a", s.Client(), newSchema())
	}, "a applies 1", "a applies 2", "a returns nil")
}
