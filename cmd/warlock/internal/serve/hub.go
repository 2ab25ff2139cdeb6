package serve

import (
	"context"
	"errors"
	"sync"
)

// A source produces messages and passes them to show until ctx is done.
type source func(ctx context.Context, show func(message []byte))

// A hub fans messages out from sources to subscribers. All subscribers to a name
// share one source, which runs only while it has subscribers.
type hub struct {
	ctx     context.Context // canceled when the server stops
	limit   int             // maximum number of subscribers
	running sync.WaitGroup  // source goroutines

	mu     sync.Mutex       // guards the following
	feeds  map[string]*feed // by name
	count  int              // number of subscribers
	closed bool             // set by close; no more sources start
}

// A feed is one run of a source. The hub's mutex guards it.
type feed struct {
	ctx         context.Context // canceled when the last subscriber leaves
	stop        context.CancelFunc
	ended       chan struct{} // closed when the source has returned
	subscribers map[*subscriber]struct{}
	latest      []byte // nil until the first message
}

// A subscriber receives a feed's latest message. A new message replaces an
// unread one, so a slow subscriber skips messages instead of queuing them.
type subscriber struct {
	feed     *feed
	messages chan []byte
}

var (
	errTooManyStreams = errors.New("too many open pages: close one")
	errClosed         = errors.New("the server is shutting down")
)

func newHub(life context.Context, limit int) *hub {
	return &hub{ctx: life, limit: limit, feeds: make(map[string]*feed)}
}

// subscribe adds a subscriber to name, and starts run as its source unless one is
// already running. The caller must call unsubscribe.
func (h *hub) subscribe(name string, run source) (*subscriber, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.closed:
		return nil, errClosed
	case h.count == h.limit:
		return nil, errTooManyStreams
	}
	f := h.feeds[name]
	if f == nil || f.ctx.Err() != nil {
		f = h.startLocked(name, run, f)
	}
	s := &subscriber{feed: f, messages: make(chan []byte, 1)}
	if f.latest != nil {
		s.messages <- f.latest
	}
	f.subscribers[s] = struct{}{}
	h.count++
	return s, nil
}

// startLocked starts run once the previous feed, if any, has ended.
func (h *hub) startLocked(name string, run source, before *feed) *feed {
	f := &feed{ended: make(chan struct{}), subscribers: make(map[*subscriber]struct{})}
	f.ctx, f.stop = context.WithCancel(h.ctx)
	h.feeds[name] = f
	h.running.Go(func() {
		if before != nil {
			<-before.ended
		}
		run(f.ctx, func(message []byte) { h.publish(f, message) })
		h.end(name, f)
	})
	return f
}

func (h *hub) publish(f *feed, message []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f.latest = message
	for s := range f.subscribers {
		select {
		case <-s.messages: // discard the unread message
		default:
		}
		s.messages <- message // never blocks: only publish and subscribe send, under mu
	}
}

// end removes f after its source has returned.
func (h *hub) end(name string, f *feed) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f.stop()
	close(f.ended)
	if h.feeds[name] == f {
		delete(h.feeds, name)
	}
}

// unsubscribe removes s, and stops the source if s was its last subscriber.
func (h *hub) unsubscribe(s *subscriber) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(s.feed.subscribers, s)
	h.count--
	if len(s.feed.subscribers) == 0 {
		s.feed.stop()
	}
}

// close rejects new subscribers and waits until the sources have returned or ctx
// is done. The hub's own context must already be canceled.
func (h *hub) close(ctx context.Context) {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		h.running.Wait()
	}()
	select {
	case <-ended:
	case <-ctx.Done():
	}
}
