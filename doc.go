// Package warlock provides distributed locks on Redis. They work like the locks in
// package sync, but exclude goroutines in every process that uses the same Redis.
//
//	mu := warlock.NewMutex(client, "lock:report", 10*time.Second)
//
//	mu.Lock()
//	defer mu.Unlock()
//
// Use a [Mutex] for one resource, and a [Keyed] for a lock per entity. Create it
// once and share it between goroutines. Besides Lock, both have these methods:
//
//   - [Mutex.TryLock] does not wait.
//   - [Mutex.LockContext] limits the wait, and returns errors.
//   - [Mutex.Do] runs a function, and cancels its context if the lock is lost.
//
// An [RWMutex] admits many readers or one writer, and a [Semaphore] up to n
// holders. The functions [Do] and [Acquire] take the key with each call.
//
// There is no Close; the package's goroutines exit when no lock is held or awaited.
// See the [guide] for common tasks, and the [guarantees] for the limits.
//
// # Leases
//
// A held lock is a lease: a Redis key that expires after a time to live (TTL). The
// process renews it until the lock is unlocked, so the work may take longer than
// the TTL. If the process crashes, the lock expires.
//
// A lease is lost if the process is paused for longer than the TTL, cannot reach
// Redis to renew, or finds the key gone. [Lease.Context] is then canceled, and
// another process may get the lock. To reject the late writes of such a holder,
// have your storage check [Lease.Fence].
//
// [guide]: https://github.com/warlock-go/warlock/blob/main/docs/guide.md
// [guarantees]: https://github.com/warlock-go/warlock/blob/main/docs/guarantees.md
package warlock
