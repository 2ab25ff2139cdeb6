package warlock

import "context"

// LockAll locks all of ids for writing, ignoring duplicates, and returns a function
// that unlocks them. Call that function exactly once. After an error, which is as
// for [Mutex.LockContext], it holds none of the IDs, although releases may go on in
// the background.
//
// LockAll cannot deadlock with another LockAll, whatever the order of the IDs.
// While it waits for one ID, it holds others only briefly, and for longer each time
// that it has had to give them back. A limit on the wait covers the whole call. If
// all are free, up to 1024 take one or two round trips for each server.
func (k *Keyed) LockAll(ctx context.Context, ids ...string) (unlock func(), err error) {
	return k.table.LockAll(ctx, ids, k.waitLimit)
}
