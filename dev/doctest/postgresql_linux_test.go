package doctest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	_ "github.com/jackc/pgx/v5/stdlib" // for the example

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TestPostgreSQL checks the fencing examples in the guide and in the example of a transaction
// against a private PostgreSQL server.
func TestPostgreSQL(t *testing.T) {
	s := startPostgreSQL(t)
	t.Run("example", s.runExample)
	t.Run("guide", s.runGuide)
	t.Run("two transactions", s.raceAtEachLevel)
	t.Run("pause in a transaction", s.endIdleTransaction)
	t.Run("goose", s.migrateByGoose)
}

// transactionExample is not run by the library's tests, because it needs PostgreSQL.
const transactionExample = root + "example_transaction_test.go"

func (s pgServer) runExample(t *testing.T) {
	const sql, driver = "\t\"database/sql\"\n", "\t_ \"github.com/jackc/pgx/v5/stdlib\"\n"
	source := strings.NewReplacer(
		"package warlock_test", "package main", "Example_fencedTransaction", "main",
		sql, driver+"\n"+sql, "host=localhost dbname=billing", s.database(t, "example"),
	).Replace(longTTL.Replace(read(t, transactionExample)))
	output := "current holder: <nil>\ncurrent holder: <nil>\nearlier holder: stale fencing token"
	program{source, output}.expectOutput(t, redistest.Start(t).Addr)
}

const early, late = 1 << 52, 1<<52 + 1 // tokens

// runGuide runs the SQL in the guide, and checks that stale writes and a NULL fence are rejected.
func (s pgServer) runGuide(t *testing.T) {
	guide, conn := read(t, docs+"guide.md"), connect(t, s.database(t, "guide"))
	execute(t, conn, "CREATE TABLE invoice AS SELECT 42 AS id, 0 AS total")
	execute(t, conn, find(t, guide, `(?m)^(ALTER TABLE .*)$`))
	update := find(t, guide, `"(UPDATE [^"]*)"`)
	for _, write := range []struct{ fence, rows int64 }{
		{early, 1}, {late, 1}, {late, 1}, {early, 0},
	} {
		if rows := execute(t, conn, update, 100, write.fence); rows != write.rows {
			t.Errorf("write with token %d changed %d rows, want %d", write.fence, rows, write.rows)
		}
	}
	if _, err := conn.Exec(t.Context(), "UPDATE invoice SET fence = NULL"); err == nil {
		t.Error("the fence column accepts NULL")
	}
}

// exampleDatabase creates a database with the example's tables. It also returns the
// statement that checks the fencing token.
func (s pgServer) exampleDatabase(t *testing.T, name string) (address, checkFence string) {
	t.Helper()
	source := read(t, transactionExample)
	address = s.database(t, name)
	execute(t, connect(t, address), find(t, source, "const tables = `([^`]*)`"))
	return address, find(t, source, "const checkFence = `([^`]*)`")
}

// raceAtEachLevel runs two concurrent transactions at each isolation level. The
// second blocks on the guard row until the first commits.
func (s pgServer) raceAtEachLevel(t *testing.T) {
	const retry = "40001" // SQLSTATE of a serialization failure
	address, checkFence := s.exampleDatabase(t, "race")
	for level, want := range map[pgx.TxIsoLevel]string{
		pgx.ReadCommitted: "", pgx.RepeatableRead: retry, pgx.Serializable: retry,
	} {
		for tokens, wantRows := range map[[2]int64]int64{{late, early}: 0, {early, late}: 1} {
			name := fmt.Sprint(level, tokens) // lock name
			second, first := begin(t, address, level), begin(t, address, level)
			_, err := first.Exec(t.Context(), checkFence, name, tokens[0])
			fatalIf(t, err)
			done := make(chan error)
			var tag pgconn.CommandTag
			go func() {
				var err error
				tag, err = second.Exec(t.Context(), checkFence, name, tokens[1])
				done <- err
			}()
			waitForWaiter(t, address)
			fatalIf(t, first.Commit(t.Context()))
			state := ""
			if pgErr, ok := errors.AsType[*pgconn.PgError](<-done); ok {
				state = pgErr.Code
			}
			_ = second.Rollback(t.Context())
			rows := tag.RowsAffected()
			if state == retry {
				rows = execute(t, connect(t, address), checkFence, name, tokens[1])
			}
			if rows != wantRows || state != want {
				t.Errorf("%s: %d rows, SQLSTATE %q, want %d, %q", name, rows, state, wantRows, want)
			}
		}
	}
}

func begin(t *testing.T, address string, level pgx.TxIsoLevel) pgx.Tx {
	t.Helper()
	tx, err := connect(t, address).BeginTx(t.Context(), pgx.TxOptions{IsoLevel: level})
	fatalIf(t, err)
	return tx
}

// waitForWaiter blocks until one transaction is waiting for another.
func waitForWaiter(t *testing.T, address string) {
	t.Helper()
	const waiters = `SELECT count(*) FROM pg_stat_activity
		WHERE datname = current_database() AND wait_event_type = 'Lock'`
	conn := connect(t, address)
	redistest.Eventually(t, func() bool {
		var n int
		fatalIf(t, conn.QueryRow(t.Context(), waiters).Scan(&n))
		return n == 1
	}, "a transaction waits")
}

// endIdleTransaction checks that the example's idle timeout, shortened here, aborts
// the transaction of a paused holder.
func (s pgServer) endIdleTransaction(t *testing.T) {
	address, checkFence := s.exampleDatabase(t, "pause")
	setting := find(t, read(t, transactionExample), ` (idle_in_transaction_session_timeout)=`)
	paused := connect(t, address)
	execute(t, paused, "BEGIN")
	execute(t, paused, checkFence, "lock:invoice:42", early)
	execute(t, paused, "SET LOCAL "+setting+" = '10ms'")
	next := connect(t, address+" statement_timeout=60s")
	if rows := execute(t, next, checkFence, "lock:invoice:42", late); rows != 1 {
		t.Errorf("the next holder changed %d rows, want 1", rows)
	}
	if _, err := paused.Exec(t.Context(), "COMMIT"); err == nil {
		t.Error("the paused holder was able to commit")
	}
}

// A pgServer is a PostgreSQL server that stops when its test ends. The value is
// the directory of its Unix socket; it listens on no TCP port.
type pgServer string

// pgBinDir returns the directory of initdb. If there is none, the test is
// skipped, or fails if WARLOCK_REQUIRE_POSTGRES is 1.
func pgBinDir(t *testing.T) string {
	t.Helper()
	// Debian has one directory per version, none of them in PATH.
	found, err := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	fatalIf(t, err)
	if path, err := exec.LookPath("initdb"); err == nil {
		found = append(found, path)
	}
	if len(found) == 0 {
		const missing = "there is no initdb in /usr/lib/postgresql/*/bin or in PATH"
		if os.Getenv("WARLOCK_REQUIRE_POSTGRES") == "1" {
			t.Fatal(missing + ", and WARLOCK_REQUIRE_POSTGRES=1")
		}
		t.Skip(missing + ": install PostgreSQL to run this test")
	}
	return filepath.Dir(found[len(found)-1])
}

func startPostgreSQL(t *testing.T) pgServer {
	t.Helper()
	binDir := pgBinDir(t)
	// t.TempDir is too long for a socket path, which is limited to 107 bytes.
	dir, err := os.MkdirTemp("", "warlock")
	fatalIf(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // best effort
	attr, data := unprivileged(t, dir), filepath.Join(dir, "data")
	var log bytes.Buffer
	command := func(name string, args ...string) *exec.Cmd {
		cmd := exec.Command(filepath.Join(binDir, name), args...)
		cmd.Dir, cmd.SysProcAttr, cmd.Stdout, cmd.Stderr = dir, attr, &log, &log
		return cmd
	}
	initdb := command("initdb", "-D", data, "-U", "postgres", "-A", "trust", "--no-sync")
	if err := initdb.Run(); err != nil {
		t.Fatalf("%s: %v\n%s", initdb, err, &log)
	}
	server := command("postgres", "-D", data, "-k", dir, "-c", "listen_addresses=", "-F")
	fatalIf(t, server.Start())
	t.Cleanup(func() {
		_ = server.Process.Signal(syscall.SIGQUIT) // it may already have exited
		_ = server.Wait()                          // the exit status does not matter
		if t.Failed() {
			t.Logf("PostgreSQL log:\n%s", &log)
		}
	})
	s := pgServer(dir)
	redistest.Eventually(t, func() bool {
		conn, err := pgx.Connect(t.Context(), s.address("postgres"))
		return err == nil && conn.Close(t.Context()) == nil
	}, "PostgreSQL accepts connections")
	return s
}

// unprivileged returns the attributes for running PostgreSQL, which refuses to
// run as root: under root, it uses the user nobody and makes it the owner of dir.
// Pdeathsig stops the server if the test is killed.
func unprivileged(t *testing.T, dir string) *syscall.SysProcAttr {
	t.Helper()
	attr := &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT}
	if os.Geteuid() != 0 {
		return attr
	}
	account, err := user.Lookup("nobody")
	fatalIf(t, err)
	uid, err := strconv.ParseUint(account.Uid, 10, 32)
	fatalIf(t, err)
	gid, err := strconv.ParseUint(account.Gid, 10, 32)
	fatalIf(t, err)
	fatalIf(t, os.Chown(dir, int(uid), int(gid)))
	attr.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	return attr
}

// address returns the connection string for a database.
func (s pgServer) address(database string) string {
	return fmt.Sprintf("host=%s user=postgres dbname=%s", string(s), database)
}

// database creates a database and returns its address.
func (s pgServer) database(t *testing.T, name string) string {
	t.Helper()
	execute(t, connect(t, s.address("postgres")), "CREATE DATABASE "+name)
	return s.address(name)
}

// connect returns a connection that is closed when the test ends.
func connect(t *testing.T, address string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), address)
	fatalIf(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) }) // the server may have closed it
	return conn
}

// execute runs a statement that must succeed, and returns the number of rows affected.
func execute(t *testing.T, conn *pgx.Conn, statement string, args ...any) int64 {
	t.Helper()
	tag, err := conn.Exec(t.Context(), statement, args...)
	fatalIf(t, err)
	return tag.RowsAffected()
}
