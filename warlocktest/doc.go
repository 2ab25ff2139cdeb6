// Package warlocktest helps test code that uses warlock. One call expires a lease,
// steals a lock or simulates a Redis outage. Tests need no Redis server and no
// sleeps.
//
//	func TestPayStopsWhenTheLockIsLost(t *testing.T) {
//		r := warlocktest.Start(t)
//		mu := warlock.NewMutex(r.Client(), "lock:invoice:42", ttl, warlock.WithClock(r.Clock()))
//		working, done := make(chan struct{}), make(chan error)
//		go func() { done <- Pay(t.Context(), mu, working) }() // the code under test
//		<-working                                             // Pay holds the lock
//		r.Steal("lock:invoice:42")
//		r.Advance(ttl) // the next renewal detects the loss
//		if err := <-done; !errors.Is(err, warlock.ErrLeaseLost) {
//			t.Errorf("Pay returned %v", err)
//		}
//	}
//
// The server is an in-process miniredis. There are two ways to control time:
//
//   - [Start] provides a fake clock, for code that lets you inject one. Time
//     passes only when you call [Redis.Advance].
//   - [Bubble] runs the test in a testing/synctest bubble, for code that uses
//     package time directly.
//
// There are three ways to make a holder lose its lock:
//
//   - [Redis.Steal] and [Redis.Expire] remove the lease on the server. The holder
//     notices at its next renewal, within a third of the TTL.
//   - [Redis.Down] makes requests fail, and [Redis.Freeze] makes them hang. The
//     holder ends its lease shortly before the TTL elapses.
//   - If the lock uses [warlock.WithoutRenewal], call [Redis.Advance] with the
//     TTL.
//
// To test contention, take the lock first with [Redis.Hold], [Redis.HoldShared] or
// [Redis.HoldPermits]. If the code under test waits for it in a goroutine, call
// [Redis.WaitForWaiters] before [Redis.Advance], or time may pass before it waits,
// and the test hangs. To make it time out, use [warlock.WithMaxWait] or Bubble:
// under Start, Advance does not expire context deadlines.
//
// [warlock.WithReplicas] works: the server reports at once that the requested
// number of replicas has acknowledged the write.
//
// To test a quorum, call [Start] once per server and pass the clients to
// [warlock.NewQuorumMutex]. Each server has its own clock.
//
// Use a real Redis to test what miniredis does not model, such as failover.
package warlocktest
