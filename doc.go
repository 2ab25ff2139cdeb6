// Package warlock provides distributed locks on Redis. They work like the locks
// in package sync, but exclude goroutines in every process that uses the same
// Redis.
//
//	mu := warlock.NewMutex(client, "lock:report", 10*time.Second)
//
//	mu.Lock()
//	defer mu.Unlock()
//
// Use a [Mutex] for one resource, and a [Keyed] for a lock per entity. Create it
// once and share it between goroutines, as you would a sync.Mutex. Besides Lock,
// both have these methods:
//
//   - [Mutex.TryLock] does not wait.
//   - [Mutex.LockContext] limits the wait, and returns errors.
//   - [Mutex.Do] runs a function, and cancels its context if the lock is lost.
//     With [WhileHeld], the work outlasts the caller's cancellation and deadline.
//   - [Mutex.WithMaxWait] limits the wait of one call, but not its work.
//
// An [RWMutex] admits many readers or one writer, and a [Semaphore] up to n
// holders. The functions [Do] and [Acquire] are for callers that choose the TTL or
// the options with each call, or that let a lock expire.
//
// Waiters are served in FIFO order. As in package sync, locks are not reentrant:
// a goroutine that locks a lock it already holds deadlocks. There is no Close;
// the package's goroutines exit when no lock is held or awaited.
//
// The [guide] has complete programs for common tasks.
//
// # Contexts
//
// A request to Redis can outlive the call that made it, and the client's hooks
// may then still read the values of the call's context. So never pass a context
// that is pooled and reused, such as a *gin.Context; pass c.Request.Context().
//
// # Leases
//
// A held lock is a lease: a Redis key that expires after a time to live (TTL).
// The process renews the lease in the background until the lock is unlocked, so
// the work may take longer than the TTL. If the process crashes, the lock
// expires after the TTL.
//
// Renewal continues as long as the process lives, even if the goroutine that
// locked has exited or is stuck. Use [Mutex.Do] or defer Unlock so that the lock
// is always released, and [WithMaxHold] to limit how long it can be held.
//
// A lease can be lost while the lock is held: the process is paused for longer
// than the TTL, cannot reach Redis to renew, or finds that the key is gone
// after a failover, an eviction or a deletion. [Lease.Context] is then canceled,
// as is the context that Do passes to its function. Other processes may then get
// the lock, but goroutines that share the holder's Mutex, RWMutex or Keyed still
// wait for it to unlock. The project's [guarantees] list the limits in full.
//
// # Fencing tokens
//
// No lock can stop a write that is already in flight when its lease ends, so the
// storage has to reject it. Every acquisition of a key has a fencing token,
// [Lease.Fence], that is higher than the tokens of earlier acquisitions. Send
// the token with each write, and have the storage reject tokens lower than the
// highest it has seen. In SQL, add a column for it:
//
//	CREATE TABLE invoice (
//		id    BIGINT PRIMARY KEY,
//		total BIGINT NOT NULL,
//		fence BIGINT NOT NULL DEFAULT 0
//	)
//
//	INSERT INTO invoice (id, total) VALUES (42, 0)
//
// The column must be a BIGINT, because a token has up to 53 bits, and NOT NULL,
// because a NULL fence would reject every write. Then write like this:
//
//	result, err := db.ExecContext(ctx,
//		"UPDATE invoice SET total = $1, fence = $2 WHERE id = 42 AND fence <= $2",
//		total, lease.Fence())
//	if err != nil {
//		return err
//	}
//	rows, err := result.RowsAffected()
//	if err == nil && rows == 0 {
//		err = errStale // a later holder has written, or there is no such row
//	}
//	return err
//
// Always check RowsAffected, because a rejected UPDATE is not an error. With
// MySQL, connect with clientFoundRows=true, or RowsAffected will not count a row
// that already has the new values.
//
// A column is enough if each write touches one row and depends on no earlier
// read. All writers of the row must use the same lock key, and deleting the row
// deletes its fence. For transactions, see the [guide].
//
// The idea comes from Gray and Cheriton's leases (1989) and Chubby's sequencers
// (Burrows, 2006), the name from Kleppmann's "How to do distributed locking"
// (2016).
//
// [guide]: https://github.com/warlock-go/warlock/blob/main/docs/guide.md
// [guarantees]: https://github.com/warlock-go/warlock/blob/main/docs/guarantees.md
package warlock
