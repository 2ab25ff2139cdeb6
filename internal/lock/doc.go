// Package lock is the engine behind Mutex, RWMutex, Keyed, Semaphore and Acquire.
//
// A call waits in a queue, which is a Lock or a gate. The queue has a claim in Redis. That becomes
// a grant, and ends in cleanup. Each file's name starts with one of these five words.
//
// # Call
//
// A call is one goroutine's request for a lock. [caller.acquire] (call.go) is its whole path: join
// the queue, and sleep until it is served. If its context or its limit (call_maxwait.go) ends
// first, [caller.giveUp] calls the queue's dequeue, and call_errors.go says why. call_policy.go
// decides how often it tries. Calls come from call_mutex.go, call_semaphore.go and call_bykey.go.
// call_several.go has the one call that waits in several queues, for LockAll.
//
// # Queue
//
// A [queue] is where the calls for one key wait, in order.
//
//   - A [Lock] (queue_lock.go) has at most one claim and one grant. Its goroutines use the grant
//     one after another, or together if they read. [state.advance] has the rules. Comments say "the
//     process" for one Lock: two Locks on a key compete through Redis either way.
//   - A [gate] (queue_gate.go) is for goroutines that each need a grant of their own, as those of a
//     Semaphore do. It has a [permit] for each.
//
// A queue's mutex also guards its claims, and is never held during a request to Redis. What queues
// share has three levels: a [config] (the settings of a key or a Keyed), a [group] (timers and
// batches), and a [client] (the subscriber and pending releases).
//
// # Claim
//
// Package claim does all the waiting in Redis: requests, notifications and polling. claim_lock.go
// and claim_permit.go say what to ask for, and handle the outcomes. A claim belongs to no call, so
// a grant that comes after its call has left serves the next one, or is released at once.
//
// # Grant
//
// A [grant] is the lock that Redis has given to a claim, with its lease. Calls get a [Hold] on it.
// [Lock.unlock] (grant_unlock.go) ends a hold, and hands the grant off, retains or releases it.
//
// # Cleanup
//
// A [release] (cleanup.go) ends the lease, and gives the ID to package cleanup, which
// releases it in Redis. A claim that nobody needs gives its ID to that package itself.
//
// # Time
//
// The injected clock times what users can observe of a lease or a wait. Real time
// bounds the waits for Redis, whose latency a fake clock knows nothing about, and whatever must end
// although such a clock stands still. A timer on the injected clock is stopped before the last call
// that needs it returns, because users' tests count those timers.
package lock
