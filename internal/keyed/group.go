package keyed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// LockAll must not deadlock: while it waits for one id, it holds others, and
// their next holder may hold the id that it waits for. So every LockAll waits
// for its ids in one order, that of their bytes, and holds only ids before the
// one it waits for.
//
// To wait for each id in turn would take a round trip for each. Most ids are
// free most of the time. So LockAll first tries all of them at once, which
// waits for nothing. If one is taken, LockAll lets the ids behind it go, waits
// for it, and tries the rest again. Each time it holds at least one more.
//
// Some leases are limited: not renewed, or only for the time of WithMaxHold.
// They may run out while LockAll waits for another id. If that id is contended
// for longer than a lease lives, the order alone never gets there. So a LockAll
// with limited leases holds other ids for a share of a lease's life while it
// waits. Then it lets them go, and keeps its place in the queue. When it has
// the id, it keeps that, and tries those that it let go. If one of them is
// taken by now, LockAll waits for it against the order, though only for a
// moment before it lets go what it holds. (To only try it is not enough: a try
// never succeeds while anybody waits for that id.)
//
// No LockAlls deadlock, whatever their options. Take a circle of LockAlls, each
// of which waits for an id that the next one holds. The ids cannot rise all the
// way round the circle, so one of the LockAlls waits against the order. Its
// leases are limited. It lets go what it holds within ttl/outOfOrder, and the
// circle is broken. Nor do two LockAlls let go for each other for ever: the one
// that waits against the order lets go first, and the other one gets what it
// waits for.
//
// A lease may be lost nevertheless: over an outage, or because somebody deleted
// its key. Then LockAll lets all ids go, and begins anew.

const (
	// atOnce is how many ids LockAll tries, or unlocks, together.
	atOnce = 1024

	// LockAll with limited leases waits for an id behind all that it holds for
	// 1/inOrder of the time that a lease lives, and for any other id for
	// 1/outOfOrder of the ttl. A waiter's lease may have lived for a third of
	// its ttl when the waiter learns of its grant (askShare). So a third is
	// left when LockAll returns.
	inOrder    = 3
	outOfOrder = 12

	// letGoTime is how long, in real time, LockAll waits for answers to its
	// releases after the end of its context. The releases go on in the
	// background.
	letGoTime = 200 * time.Millisecond
)

// LockAll locks all of ids for writing, or none, and returns a function that
// unlocks them. If a hook of the client panics, LockAll lets all ids go.
func (t *Table) LockAll(ctx context.Context, ids ...string) (unlock func(), err error) {
	ids, err = t.lockAll(ctx, ids)
	if err != nil {
		return nil, err
	}
	var called atomic.Bool
	return func() {
		if called.Swap(true) {
			panic("warlock: the unlock function of LockAll was called twice")
		}
		for i, err := range t.unlockAll(context.Background(), ids) {
			switch {
			case errors.Is(err, lock.ErrNotHeld):
				panic(err)
			case err != nil:
				t.logReleaseError(ids[i], "LockAll", err)
			}
		}
	}, nil
}

// DoAll locks all of ids for writing, runs fn, and unlocks them.
func (t *Table) DoAll(ctx context.Context, ids []string, fn func(context.Context) error) error {
	ids, err := t.lockAll(ctx, ids)
	if err != nil {
		return err
	}
	var holds []*lock.Hold
	for _, id := range ids {
		if h := t.Held(id, lock.Write); h != nil { // unless somebody unlocked it by mistake
			holds = append(holds, h)
		}
	}
	return lock.RunHolding(ctx, holds, fn, func(ctx context.Context) error {
		var lost []error
		for i, err := range t.unlockAll(ctx, ids) {
			switch {
			case errors.Is(err, lock.ErrLeaseLost), errors.Is(err, lock.ErrNotHeld):
				lost = append(lost, err)
			case err != nil:
				t.logReleaseError(ids[i], "DoAll", err)
			}
		}
		return inOneLine(lost)
	})
}

// prefix begins the text of each error of warlock.
const prefix = "warlock: "

// A several is more than one error, in one line of a log.
type several []error

// Error names warlock once.
func (s several) Error() string {
	texts := []string{s[0].Error()}
	for _, err := range s[1:] {
		texts = append(texts, strings.TrimPrefix(err.Error(), prefix))
	}
	return strings.Join(texts, "; ")
}

func (s several) Unwrap() []error { return s }

// inOneLine joins errs as errors.Join does, in one line.
func inOneLine(errs []error) error {
	if len(errs) == 0 {
		return nil
	}
	return several(errs)
}

// lockAll locks all of ids for writing, or none. It returns them in order, each
// once.
func (t *Table) lockAll(ctx context.Context, ids []string) (ordered []string, err error) {
	t.check()
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	var unused lock.Lock
	for _, id := range ids {
		if err := t.open(&unused, t.opts.Prefix+id, lock.RetentionStats{}, nil); err != nil {
			return nil, err
		}
	}
	caller := ctx
	ctx, stop := t.opts.WithMaxWait(ctx)
	defer stop()
	g := &group{t: t, ids: ids, held: make([]bool, len(ids))}
	all := false
	defer func() {
		if !all { // also if a hook of the client panics
			g.letGo(ctx)
		}
	}()
	if err := g.lock(ctx, caller); err != nil {
		return nil, err
	}
	all = true
	return ids, nil
}

// unlockAll unlocks ids, and returns the error of each.
func (t *Table) unlockAll(ctx context.Context, ids []string) []error {
	return each(ctx, ids, func(ctx context.Context, id string) error {
		return t.unlock(id, func(l *lock.Lock) error { return l.UnlockNoPanic(ctx) })
	})
}

// A group is what one LockAll has locked so far. One goroutine uses it.
type group struct {
	t     *Table
	ids   []string  // in order
	held  []bool    // whether the id of that index is locked
	since time.Time // when the first of them was locked; set if any is held

	// denied is the error of an unlock that the user may not run. The id stays locked in
	// Redis, so to go on would be to wait for this call's own lease to expire.
	denied error
}

// lock locks all ids. If it returns an error, some may be held. ctx ends with that of
// the caller, and after WithMaxWait.
func (g *group) lock(ctx, caller context.Context) error {
	for {
		next, problem := g.tryRest(ctx)
		switch {
		case g.denied != nil:
			return g.denied
		case problem != nil && ctx.Err() != nil: // waitFor could not ask, and would not know of it
			ended := caller.Err()
			if ended != nil && !errors.Is(problem, ended) { // the try ended just before
				problem = fmt.Errorf("%w: %w", problem, ended)
			}
			return problem
		case next < len(g.ids):
			if err := g.waitFor(ctx, next); err != nil {
				return err
			}
		case slices.ContainsFunc(g.ids, g.t.lost):
			g.letGo(ctx)
		default:
			return nil
		}
	}
}

// tryRest tries to lock the ids that are not held, until one is taken. It returns
// the index of the taken id, and the error of that try. If no id is taken, it
// returns the number of ids. It keeps the ids before the taken id, and unlocks the
// others that it has locked.
func (g *group) tryRest(ctx context.Context) (next int, problem error) {
	for {
		var rest []int
		for i := 0; i < len(g.ids) && len(rest) < atOnce; i++ {
			if !g.held[i] {
				rest = append(rest, i)
			}
		}
		if len(rest) == 0 {
			return len(g.ids), nil
		}
		errs := g.try(ctx, rest)
		taken := slices.IndexFunc(rest, func(i int) bool { return !g.held[i] })
		if taken < 0 {
			continue
		}
		var behind []string
		for _, i := range rest[taken:] {
			if g.held[i] {
				behind = append(behind, g.ids[i])
				g.held[i] = false
			}
		}
		g.denied = cmp.Or(g.denied, g.t.letGo(ctx, behind))
		return rest[taken], errs[taken]
	}
}

// try tries once to lock each of the ids of these indices, and holds those that
// it locks, also if it panics. It returns the error of each.
func (g *group) try(ctx context.Context, indices []int) (errs []error) {
	sent := g.t.opts.Clock.Now()
	locked := make([]bool, len(indices))
	errs = make([]error, len(indices))
	defer func() {
		for n, i := range indices {
			if locked[n] {
				g.hold(i, sent)
			}
		}
	}()
	together(ctx, len(indices), func(ctx context.Context, n int) {
		errs[n] = g.t.with(g.ids[indices[n]], func(l *lock.Lock) (err error) {
			locked[n], err = l.TryLockNoPanic(ctx)
			return err
		})
	})
	send.Repanic(errors.Join(errs...))
	return errs
}

// hold notes that the id of index i is locked since then.
func (g *group) hold(i int, since time.Time) {
	if !slices.Contains(g.held, true) {
		g.since = since
	}
	g.held[i] = true
}

// waitFor locks the id of index next. If that takes longer than patience
// allows, it lets all others go meanwhile.
func (g *group) waitFor(ctx context.Context, next int) error {
	patience, limited := g.patience(next)
	if !limited {
		return g.lockNext(ctx, next)
	}
	if patience <= 0 {
		g.letGo(ctx)
		return g.lockNext(ctx, next)
	}
	others, gone := g.heldIDs(), make(chan struct{})
	timer := g.t.opts.Clock.AfterFunc(patience, func() {
		defer close(gone)
		g.denied = g.t.letGo(ctx, others)
	})
	defer func() { // also if it panics: what was let go is not held
		if !timer.Stop() {
			<-gone
			locked := g.held[next]
			clear(g.held)
			if locked {
				g.hold(next, g.t.opts.Clock.Now())
			}
		}
	}()
	return g.lockNext(ctx, next)
}

// lockNext locks the id of index next, and keeps the others.
func (g *group) lockNext(ctx context.Context, next int) error {
	err := g.t.LockContext(ctx, g.ids[next], lock.Write)
	if err == nil {
		g.hold(next, g.t.opts.Clock.Now())
	}
	return err
}

// patience returns for how long the ids that are held may be kept while LockAll
// waits for the id of index next. If limited is false, they may be kept for as
// long as it takes.
func (g *group) patience(next int) (patience time.Duration, limited bool) {
	t, renewals := g.t, g.t.opts.RenewFor()
	if renewals < 0 || !slices.Contains(g.held, true) {
		return 0, false
	}
	life := max(t.ttl, renewals)
	patience = life/inOrder - t.opts.Clock.Since(g.since)
	if slices.Contains(g.held[next:], true) {
		patience = min(patience, t.ttl/outOfOrder)
	}
	return patience, true
}

// heldIDs returns the ids that are held.
func (g *group) heldIDs() (ids []string) {
	for i, held := range g.held {
		if held {
			ids = append(ids, g.ids[i])
		}
	}
	return ids
}

// letGo unlocks all ids that are held.
func (g *group) letGo(ctx context.Context) {
	g.denied = g.t.letGo(ctx, g.heldIDs())
	clear(g.held)
}

// lost reports whether the lease under which id is locked has ended.
func (t *Table) lost(id string) bool {
	e := t.lookUp(id)
	return e != nil && e.Lost()
}

// letGo unlocks ids, and logs errors. It returns letGoTime after the end of ctx
// at the latest, and the rest is done in the background. All ids are unlocked
// at once: an answer that does not come must not hold up the others. It returns
// an error only if an unlock was denied for good.
func (t *Table) letGo(ctx context.Context, ids []string) (denied error) {
	if len(ids) == 0 {
		return nil
	}
	patient, cancel := send.WithGracePeriod(ctx, letGoTime)
	defer cancel()
	_, err := send.Wait(patient, func() error {
		errs := make([]error, len(ids))
		together(ctx, len(ids), func(ctx context.Context, i int) {
			errs[i] = t.unlockOrLog(ctx, ids[i])
		})
		return cmp.Or(errs...)
	})
	if protocol.IsDenied(err) && protocol.IsPermanent(err) {
		return err
	}
	return nil
}

// unlockOrLog unlocks id for LockAll, and logs what went wrong: there may be no
// caller any more.
func (t *Table) unlockOrLog(ctx context.Context, id string) error {
	err := t.unlock(id, func(l *lock.Lock) error { return l.Rollback(ctx) })
	if err != nil && !errors.Is(err, lock.ErrLeaseLost) {
		t.logReleaseError(id, "rollback", err)
	}
	return err
}

// each calls f for each of ids, atOnce at a time, and returns the errors.
// If one of them is the panic of a hook, that panic continues after the last call.
func each(ctx context.Context, ids []string, f func(ctx context.Context, id string) error) []error {
	errs := make([]error, len(ids))
	for from := 0; from < len(ids); from += atOnce {
		n := min(atOnce, len(ids)-from)
		together(ctx, n, func(ctx context.Context, i int) { errs[from+i] = f(ctx, ids[from+i]) })
	}
	send.Repanic(errors.Join(errs...))
	return errs
}

// together calls f for each number below n, at the same time, and returns when
// all calls have returned. Requests that the calls make under their context go to
// Redis together. f runs on other goroutines, so it must return the panic of a
// hook as an error.
func together(ctx context.Context, n int, f func(ctx context.Context, i int)) {
	ctx, gathering := send.NewBatchGroup(ctx, n)
	call := func(i int) {
		defer gathering.Leave() // also if the call ends its goroutine
		f(ctx, i)
	}
	var others sync.WaitGroup
	for i := 1; i < n; i++ {
		others.Go(func() { call(i) })
	}
	defer others.Wait() // also if a call ends this goroutine
	if n > 0 {
		call(0)
	}
}
