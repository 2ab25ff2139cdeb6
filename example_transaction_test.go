package warlock_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

const database = "host=localhost dbname=billing idle_in_transaction_session_timeout=10s"

const tables = `
CREATE TABLE guard (name TEXT PRIMARY KEY, fence BIGINT NOT NULL);
CREATE TABLE invoice (id BIGINT PRIMARY KEY, total BIGINT NOT NULL);
INSERT INTO invoice (id, total) VALUES (42, 0)`

const checkFence = `INSERT INTO guard (name, fence) VALUES ($1, $2)
ON CONFLICT (name) DO UPDATE SET fence = EXCLUDED.fence
WHERE guard.fence <= EXCLUDED.fence`

func pay(ctx context.Context, db *sql.DB, amount, fence int64) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	result, err := tx.ExecContext(ctx, checkFence, "lock:invoice:42", fence)
	if err != nil {
		return err
	}
	if rows, err := result.RowsAffected(); err != nil {
		return err
	} else if rows == 0 {
		return errors.New("stale fencing token")
	}
	_, err = tx.ExecContext(ctx, "UPDATE invoice SET total = total + $1 WHERE id = 42", amount)
	if err != nil {
		return err
	}
	return tx.Commit()
}

// Keep one guard row for each lock, and begin every transaction by writing the fencing
// token to it. Comparing tokens in Go after a SELECT would let the next holder write in
// between. This example needs PostgreSQL, and a driver such as
// github.com/jackc/pgx/v5/stdlib.
//
// A holder that is paused inside its transaction keeps the guard row locked, so set
// idle_in_transaction_session_timeout to about the TTL. READ COMMITTED is enough; at
// higher isolation levels, retry on SQLSTATE 40001 with the same token. A failover of
// the database can lose the latest tokens.
func Example_fencedTransaction() {
	ctx := context.Background()
	db, err := sql.Open("pgx", database)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := db.ExecContext(ctx, tables); err != nil {
		log.Fatal(err)
	}
	client := redis.NewClient(&redis.Options{Addr: "localhost:6379"})
	mu := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second)

	var tokens []int64
	for range 2 {
		err := mu.Do(ctx, func(ctx context.Context) error {
			fence := warlock.LeaseFrom(ctx).Fence()
			tokens = append(tokens, fence)
			return pay(ctx, db, 100, fence)
		})
		fmt.Println("current holder:", err) // <nil>
	}
	fmt.Println("earlier holder:", pay(ctx, db, 100, tokens[0])) // stale fencing token
}
