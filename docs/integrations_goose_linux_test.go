package docs_test

import (
	"context"
	"database/sql"
	"testing"
	"testing/fstest"
	"time"

	"github.com/pressly/goose/v3"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// migrateByGoose has two processes migrate a database. One does, and the other one finds it done.
func (s pgServer) migrateByGoose(t *testing.T) {
	server, address := redistest.Start(t), s.database(t, "goose")
	slow := goose.NewGoMigration(1, &goose.GoFunc{RunTx: func(ctx context.Context, tx *sql.Tx) error {
		awaitQueue(t, server, "migrate:billing")
		_, err := tx.ExecContext(ctx, "CREATE TABLE invoice (id BIGINT PRIMARY KEY)")
		return err
	}}, nil)
	fatalIf(t, goose.SetGlobalMigrations(slow))
	t.Cleanup(goose.ResetGlobalMigrations)
	migrations := make(chan int)
	for range 2 {
		provider := newGoose(t, server, address)
		go func() {
			results, err := provider.Up(t.Context())
			if err != nil {
				t.Error(err)
			}
			migrations <- len(results)
		}()
	}
	one, other := receive(t, migrations, "a process has migrated"), receive(t, migrations, "both have")
	if one+other != 1 {
		t.Errorf("the processes run %d and %d migrations, want 1 in all", one, other)
	}
}

// newGoose returns the goose of a process.
func newGoose(t *testing.T, server *redistest.Server, address string) *goose.Provider {
	t.Helper()
	db, err := sql.Open("pgx", address)
	fatalIf(t, err)
	t.Cleanup(func() { _ = db.Close() })
	client, dialect, migrations := server.Client(), goose.DialectPostgres, fstest.MapFS{}
	mu := warlock.NewMutex(client, "migrate:billing", 10*time.Second)
	provider, err := goose.NewProvider(dialect, db, migrations, goose.WithLocker(migrationLock{mu}))
	fatalIf(t, err)
	return provider
}
