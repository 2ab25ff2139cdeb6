package warlock

import "context"

// LockAll locks all of ids for writing, ignoring duplicates, and returns a
// function that unlocks them. That function must be called exactly once; a
// second call panics. It waits up to a second for every 1024 IDs, and logs
// errors as [Keyed.Unlock] does.
//
// The IDs may be in any order: LockAll cannot deadlock with another LockAll,
// whatever options their Keyeds have. While it waits for one ID, it may hold
// others. With [WithoutRenewal] or [WithMaxHold], it releases those after a third
// of their lifetime and locks them again later, so it succeeds even if it has to
// wait for longer than a lease lasts. Its waits add up, so with a time limit it can
// starve if several of the IDs are overloaded.
//
// If all IDs are free, locking or unlocking up to 1024 of them takes one round
// trip, or one per server on a Cluster. Locking may take a second one for IDs
// that were not used in the last 10 seconds, or the last TTL if that is shorter.
//
// LockAll returns the same errors as [Keyed.LockContext]. After an error it holds
// none of the IDs, and unlock is nil. It returns within a second after ctx is
// done, and finishes releasing in the background if Redis has not replied.
func (k *Keyed) LockAll(ctx context.Context, ids ...string) (unlock func(), err error) {
	return k.table.LockAll(ctx, ids, k.maxWait)
}
