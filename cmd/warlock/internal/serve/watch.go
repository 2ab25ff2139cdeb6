package serve

import (
	"context"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
	"github.com/warlock-go/warlock/cmd/warlock/internal/holder"
)

const (
	listPause      = time.Second            // between polls of the list
	lockPause      = 250 * time.Millisecond // between polls of one lock
	inspectTimeout = 10 * time.Second
)

// watchList polls all locks until ctx is done. The hub never runs it twice
// concurrently.
func (s *Server) watchList(ctx context.Context, show func([]byte)) {
	s.board.Run(ctx, func(found board.Snapshot) {
		s.snapshot.Store(&found)
		show(encode(newListView(found)))
	})
}

// watchLock polls the lock key until ctx is done.
func (s *Server) watchLock(ctx context.Context, key string, show func([]byte)) {
	since := s.firstSeen(key)
	view := newLockView(warlock.Status{Key: key}, nil, time.UnixMilli(0))
	for ctx.Err() == nil {
		status, err := s.inspect(ctx, key)
		if ctx.Err() != nil {
			return
		}
		view.Error, view.Old = errorText(err), err != nil
		if err == nil {
			now := time.Now()
			since = updateSeen(since, status.Holders, now)
			view = newLockView(status, since, now)
			if !s.AllowBreak && holder.StateOfAll(status) == holder.Data {
				view.Holders[0].Ref = "" // the key's value; send it only if needed for a break
			}
		}
		show(encode(view))
		select {
		case <-ctx.Done():
		case <-time.After(lockPause):
		}
	}
}

func (s *Server) inspect(ctx context.Context, key string) (warlock.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	return warlock.Inspect(ctx, s.Client, key)
}

// firstSeen returns when the list first saw key's first holder, by ID, or nil.
func (s *Server) firstSeen(key string) map[string]time.Time {
	if found := s.snapshot.Load(); found != nil {
		for _, l := range found.Locks {
			if l.Key == key && len(l.Holders) > 0 {
				return map[string]time.Time{l.Holders[0].ID: l.Since}
			}
		}
	}
	return nil
}

// updateSeen returns each holder's first-seen time: from before, or else now.
func updateSeen(
	before map[string]time.Time, holders []warlock.Holder, now time.Time,
) map[string]time.Time {
	since := make(map[string]time.Time, len(holders))
	for _, h := range holders {
		at, ok := before[h.ID]
		if !ok {
			at = now
		}
		since[h.ID] = at
	}
	return since
}
