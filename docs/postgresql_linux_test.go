package docs_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	_ "github.com/jackc/pgx/v5/stdlib" // for the program

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TestPostgreSQL checks what the guide and the package comment say of fencing
// tokens in a database, on a PostgreSQL of its own.
func TestPostgreSQL(t *testing.T) {
	s := startPostgreSQL(t)
	t.Run("program", s.runProgram)
	t.Run("package comment", s.runPackageComment)
	t.Run("two transactions", s.raceAtEachLevel)
	t.Run("pause in a transaction", s.endIdleTransaction)
	t.Run("goose", s.migrateByGoose)
}

func (s pgServer) runProgram(t *testing.T) {
	p := databaseProgram(t)
	p.source = strings.ReplaceAll(p.source, billing, s.database(t, "program"))
	p.expectOutput(t, redistest.Start(t).Addr)
}

// databaseProgram returns the guide's program that has a database.
func databaseProgram(t *testing.T) program {
	t.Helper()
	for _, p := range programs(t, "guide.md") {
		if strings.Contains(p.source, billing) {
			return p
		}
	}
	t.Fatalf("no program of the guide connects to %q", billing)
	return program{}
}

// find returns what the first group of a pattern finds.
func find(t *testing.T, text, pattern string) string {
	t.Helper()
	found := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if found == nil {
		t.Fatalf("there is no %s", pattern)
	}
	return found[1]
}

const early, late = 1 << 52, 1<<52 + 1 // tokens

// runPackageComment runs the SQL of the package comment: the write of a later
// holder stays, and the fence cannot be NULL.
func (s pgServer) runPackageComment(t *testing.T) {
	source, err := os.ReadFile("../doc.go")
	fatalIf(t, err)
	comment := regexp.MustCompile(`(?m)^// ?`).ReplaceAllString(string(source), "")
	conn := connect(t, s.database(t, "comment"))
	execute(t, conn, find(t, comment, `(?s)(CREATE TABLE .*?\n\t\))`))
	execute(t, conn, find(t, comment, `(?m)(INSERT INTO .*)$`))
	update := find(t, comment, `"(UPDATE [^"]*)"`)
	for _, write := range []struct{ fence, rows int64 }{
		{early, 1}, {late, 1}, {late, 1}, {early, 0},
	} {
		if rows := execute(t, conn, update, 100, write.fence); rows != write.rows {
			t.Errorf("the write with %d changes %d rows, want %d", write.fence, rows, write.rows)
		}
	}
	if _, err := conn.Exec(t.Context(), "UPDATE invoice SET fence = NULL"); err == nil {
		t.Error("the column takes NULL")
	}
}

// guard returns a database with the guide's tables, and the statement that begins
// each transaction.
func (s pgServer) guard(t *testing.T, name string) (address, raise string) {
	t.Helper()
	source := databaseProgram(t).source
	address = s.database(t, name)
	execute(t, connect(t, address), find(t, source, "const tables = `([^`]*)`"))
	return address, find(t, source, "const raise = `([^`]*)`")
}

// raceAtEachLevel lets two holders begin a transaction each, before one of them
// comes to the guard row. The second one waits for the first to commit.
func (s pgServer) raceAtEachLevel(t *testing.T) {
	const again = "40001" // the SQLSTATE of a transaction that is to begin again
	address, raise := s.guard(t, "race")
	for level, want := range map[pgx.TxIsoLevel]string{
		pgx.ReadCommitted: "", pgx.RepeatableRead: again, pgx.Serializable: again,
	} {
		for tokens, wantRows := range map[[2]int64]int64{{late, early}: 0, {early, late}: 1} {
			name := fmt.Sprint(level, tokens) // of a lock
			second, first := begin(t, address, level), begin(t, address, level)
			_, err := first.Exec(t.Context(), raise, name, tokens[0])
			fatalIf(t, err)
			answer := make(chan error)
			var tag pgconn.CommandTag
			go func() {
				var err error
				tag, err = second.Exec(t.Context(), raise, name, tokens[1])
				answer <- err
			}()
			waitForWaiter(t, address)
			fatalIf(t, first.Commit(t.Context()))
			state := ""
			if pgErr, ok := errors.AsType[*pgconn.PgError](<-answer); ok {
				state = pgErr.Code
			}
			_ = second.Rollback(t.Context())
			rows := tag.RowsAffected()
			if state == again {
				rows = execute(t, connect(t, address), raise, name, tokens[1])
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

// waitForWaiter returns when a transaction waits for another one to end.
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

// endIdleTransaction lets a holder pause inside its transaction, on a connection
// with the guide's setting. The test shortens its time.
func (s pgServer) endIdleTransaction(t *testing.T) {
	address, raise := s.guard(t, "pause")
	setting := find(t, databaseProgram(t).source, ` (idle_in_transaction_session_timeout)=`)
	paused := connect(t, address)
	execute(t, paused, "BEGIN")
	execute(t, paused, raise, "invoice:42", early)
	execute(t, paused, "SET LOCAL "+setting+" = '10ms'")
	next := connect(t, address+" statement_timeout=60s")
	if rows := execute(t, next, raise, "invoice:42", late); rows != 1 {
		t.Errorf("the next holder changed %d rows, want 1", rows)
	}
	if _, err := paused.Exec(t.Context(), "COMMIT"); err == nil {
		t.Error("the paused holder has committed")
	}
}

// A pgServer is a PostgreSQL that ends with its test. It listens on a unix
// socket in this folder, and on no port.
type pgServer string

// programsOfPostgreSQL returns the folder of initdb. Without one, the test is
// skipped, or fails if WARLOCK_REQUIRE_POSTGRES is 1.
func programsOfPostgreSQL(t *testing.T) string {
	t.Helper()
	// Debian has a folder for each version, and none of them is in PATH.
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
	programs := programsOfPostgreSQL(t)
	// The path of a socket has 107 bytes at most, and that of t.TempDir has more.
	dir, err := os.MkdirTemp("", "warlock")
	fatalIf(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // what is left is in a temporary folder
	attr, data := unprivileged(t, dir), filepath.Join(dir, "data")
	var log bytes.Buffer
	command := func(name string, args ...string) *exec.Cmd {
		cmd := exec.Command(filepath.Join(programs, name), args...)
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
		_ = server.Process.Signal(syscall.SIGQUIT) // it may have ended by itself
		_ = server.Wait()                          // how it ended is of no interest
		if t.Failed() {
			t.Logf("the log of PostgreSQL:\n%s", &log)
		}
	})
	s := pgServer(dir)
	redistest.Eventually(t, func() bool {
		conn, err := pgx.Connect(t.Context(), s.address("postgres"))
		return err == nil && conn.Close(t.Context()) == nil
	}, "PostgreSQL answers")
	return s
}

// unprivileged lets a process run as the owner of dir. PostgreSQL refuses to run
// as root, so a test that is root's gives dir to another user. The kernel ends a
// server whose test was killed, and so cannot clean up.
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

// address returns how to connect to a database.
func (s pgServer) address(database string) string {
	return fmt.Sprintf("host=%s user=postgres dbname=%s", string(s), database)
}

// database makes a database and returns its address.
func (s pgServer) database(t *testing.T, name string) string {
	t.Helper()
	execute(t, connect(t, s.address("postgres")), "CREATE DATABASE "+name)
	return s.address(name)
}

// connect returns a connection that is closed with the test.
func connect(t *testing.T, address string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), address)
	fatalIf(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) }) // the server may have closed it
	return conn
}

// execute runs a statement, which must not fail. It returns how many rows the
// statement has changed.
func execute(t *testing.T, conn *pgx.Conn, statement string, args ...any) int64 {
	t.Helper()
	tag, err := conn.Exec(t.Context(), statement, args...)
	fatalIf(t, err)
	return tag.RowsAffected()
}
