package quorum

import (
	"cmp"
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// An ID is one acquisition, from its first request until [Lock.End]. It says what
// it wants of all servers, and its posts bring each server there.
//
// The Quorum's mu guards its fields.
type ID struct {
	quorum *Quorum
	name   string
	lock   *Lock         // nil: it has not asked yet
	ttl    time.Duration // the longest that it asked for: a grant, or a place, lives no longer
	posts  []*post       // by server

	want    want
	asked   time.Time        // when its last request began
	ballot  *ballot          // the last; nil: there was none
	token   int64            // of holds: a majority has granted that token
	lease   protocol.Renewal // of holds: what a majority has
	expires time.Time        // of holds: the earliest time at which that can expire
	checks  checks           // of holds: see refill.go
	release *release         // of gone

	awaited func() bool   // what a caller waits for; nil: none waits
	reached chan struct{} // closed when awaited reports true

	listener
}

// A want is the state in which an ID wants all servers.
type want int

const (
	asks  want = iota // the server has voted on the last ballot
	waits             // that was lost: the ID has no vote there. It has a place, unless it only tries
	holds             // a majority has granted the lock: the server has the lease too
	gone              // the server has nothing of the ID. No other want follows
)

// idLocked returns the ID of that name, which may be new.
func (q *Quorum) idLocked(name string) *ID {
	x := q.ids[name]
	if x == nil {
		x = &ID{quorum: q, name: name, posts: make([]*post, len(q.servers))}
		for i, s := range q.servers {
			x.posts[i] = &post{id: x, server: s}
		}
		q.ids[name] = x
	}
	return x
}

// with calls f with the mu of q held, unless the ID of that name has ended.
func (q *Quorum) with(name string, f func(*ID)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if x := q.ids[name]; x != nil {
		f(x)
	}
}

// wantLocked has the posts bring their servers to w.
func (x *ID) wantLocked(w want) {
	x.want = w
	for _, p := range x.posts {
		p.stepLocked()
	}
	x.changedLocked()
}

// holdLocked takes in that a majority has granted the lock with token.
func (x *ID) holdLocked(token int64) {
	b := x.ballot
	x.token = token
	x.calmLocked()
	x.checks.latest++
	x.checks.confirmed = x.checks.latest
	for _, p := range x.posts {
		p.record = record{}
		p.soonLocked()
	}
	x.expires = time.Time{}
	r := protocol.Renewal{ID: x.name, Mode: b.Mode, Token: token + b.Reserve, TTL: b.TTL}
	x.leaseLocked(r, x.asked)
}

// leaseLocked records that a majority has the lease r, by a request that was
// sent at sent. Like a server, it never shortens the lease.
func (x *ID) leaseLocked(r protocol.Renewal, sent time.Time) {
	x.lease = r
	if expires := sent.Add(r.TTL); expires.After(x.expires) {
		x.expires = expires
	}
	x.wantLocked(holds)
}

// most reports whether f holds for a majority of the posts.
func (x *ID) most(f func(*post) bool) bool {
	return x.quorum.most(func(s *server) bool { return f(x.posts[s.number]) })
}

// awaitLocked waits until reached reports true, and frees mu meanwhile. It returns
// errBound after within, or the error of ctx. One caller waits at a time.
func (x *ID) awaitLocked(ctx context.Context, within time.Duration, reached func() bool) error {
	if reached() {
		return nil
	}
	done := make(chan struct{})
	x.awaited, x.reached = reached, done
	x.quorum.sleepLocked(ctx, within, done)
	if x.awaited = nil; reached() {
		return nil
	}
	return cmp.Or(ctx.Err(), errBound)
}

// sleepLocked frees mu until done is closed, ctx ends or d has passed.
func (q *Quorum) sleepLocked(ctx context.Context, d time.Duration, done <-chan struct{}) {
	q.mu.Unlock()
	defer q.mu.Lock() // the caller's deferred Unlock also runs after a panic
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// changedLocked wakes the caller that waits, if its wait is over.
func (x *ID) changedLocked() {
	if x.awaited != nil && x.awaited() {
		x.awaited = nil
		close(x.reached)
	}
}
