package serve

import (
	"context"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
	"github.com/warlock-go/warlock/cmd/warlock/internal/eviction"
)

const (
	listPause      = time.Second            // between polls of the list
	lockPause      = 250 * time.Millisecond // between polls of one lock
	inspectTimeout = 10 * time.Second
)

// watchList polls all locks until ctx is done. The hub never runs it twice
// concurrently.
func (s *Server) watchList(ctx context.Context, show func([]byte)) {
	s.board.Run(ctx, func(found board.Snapshot) { show(encode(newListView(found))) })
}

// watchLock polls the lock key until ctx is done.
func (s *Server) watchLock(ctx context.Context, key string, show func([]byte)) {
	view := newLockView(warlock.Status{Key: key}, s.secret, time.UnixMilli(0))
	var evictions eviction.Cache
	for ctx.Err() == nil {
		status, err := s.inspect(ctx, key)
		if ctx.Err() != nil {
			return
		}
		view.Error, view.Old = errorText(err), err != nil
		if err == nil {
			view = newLockView(status, s.secret, time.Now())
			view.Warning = evictions.Check(ctx, s.Client)
		}
		if view.At > 0 {
			view.Age = time.Now().UnixMilli() - view.At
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
