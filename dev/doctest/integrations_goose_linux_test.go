package doctest

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/pressly/goose/v3"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// A gooseDatabase is the address of a real PostgreSQL database. Its queries take no virtual time,
// because a bubble's clock stands still while a goroutine reads from a socket.
type gooseDatabase string

func (db gooseDatabase) open(t *testing.T) *sql.DB {
	pool, err := sql.Open("pgx", string(db))
	fatalIf(t, err)
	t.Cleanup(func() { _ = pool.Close() })
	return pool
}

func (db gooseDatabase) reset(t *testing.T) {
	_, err := db.open(t).Exec(
		"DROP TABLE IF EXISTS goose_db_version, applied; CREATE TABLE applied (process TEXT)")
	fatalIf(t, err)
}

// expectApplied checks which processes have committed the migration.
func (db gooseDatabase) expectApplied(t *testing.T, want string) {
	t.Helper()
	var got string
	row := db.open(t).QueryRow("SELECT coalesce(string_agg(process, ' '), '') FROM applied")
	fatalIf(t, row.Scan(&got))
	if got != want {
		t.Errorf("the migration was applied by %q, want %q", got, want)
	}
}

// start starts a process with one migration, which writes a row and then takes 15 s.
func (db gooseDatabase) start(
	ctx context.Context, s *scenario, process string, client *redis.Client,
) {
	up := &goose.GoFunc{RunTx: func(ctx context.Context, tx *sql.Tx) error {
		if _, err := tx.ExecContext(ctx, "INSERT INTO applied VALUES ($1)", process); err != nil {
			return err
		}
		return s.work(process, 15*time.Second)(ctx)
	}}
	provider, err := goose.NewProvider(goose.DialectPostgres, db.open(s.t), nil,
		goose.WithGoMigrations(goose.NewGoMigration(1, up, nil)))
	fatalIf(s.t, err)
	s.start(process, func() error {
		mu := warlock.NewMutex(client, "lock:migrate:billing", 10*time.Second)
		err := mu.Do(ctx, func(ctx context.Context) error {
			_, err := provider.Up(ctx)
			return err
		})
		return err
	})
	s.WaitIdle()
}

func (s pgServer) migrateByGoose(t *testing.T) {
	db := gooseDatabase(s.database(t, "goose"))
	runScenario(t, "one process migrates", func(t *testing.T, s *scenario) {
		db.reset(t)
		db.start(t.Context(), s, "a", s.Client())
		db.start(t.Context(), s, "b", s.Client())
		s.at(60)
		s.expect("0s a starts", "15s a finishes", "15s a returns nil", "15s b returns nil")
		db.expectApplied(t, "a")
	})
	runScenario(t, "the lease is lost", func(t *testing.T, s *scenario) {
		db.reset(t)
		db.start(t.Context(), s, "a", s.partitioned())
		s.at(11)
		db.start(t.Context(), s, "b", s.Client())
		s.at(60)
		s.expect("0s a starts", "9s a is canceled", "9s a returns ErrLeaseLost",
			"11s b starts", "26s b finishes", "26s b returns nil")
		db.expectApplied(t, "b")
	})
	runScenario(t, "shutdown", func(t *testing.T, s *scenario) {
		db.reset(t)
		db.start(s.shutdown(time.Second), s, "a", s.Client())
		db.start(t.Context(), s, "b", s.Client())
		s.at(60)
		s.expect("0s a starts", "1s a is canceled", "1s a returns Canceled",
			"1s b starts", "16s b finishes", "16s b returns nil")
		db.expectApplied(t, "b")
	})
	testWaits(t, func(ctx context.Context, s *scenario) {
		db.reset(s.t)
		db.start(ctx, s, "a", s.Client())
	}, "a starts", "a finishes", "a returns nil")
}
