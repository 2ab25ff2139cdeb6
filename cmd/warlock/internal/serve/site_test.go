package serve

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/eviction"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestMain(m *testing.M) {
	logging.Disable()                              // servers are stopped on purpose
	slog.SetDefault(slog.New(slog.DiscardHandler)) // locks are broken on purpose
	eviction.Timeout = redistest.HangTimeout
	os.Exit(m.Run())
}

const (
	token = "correct horse battery staple"
	ttl   = 10 * time.Minute // no test outlives it
)

// A site is a Server in a bubble.
type site struct {
	*Server
	t    *testing.T
	base string // without a trailing slash
	web  http.RoundTripper
	log  redistest.Log
	stop func() // returns when the server has stopped
}

// inSite runs test in a bubble, with a Redis and a Server for it.
func inSite(t *testing.T, o Options, test func(t *testing.T, on *redistest.Server, s *site)) {
	t.Helper()
	redistest.InBubble(t, func(t *testing.T, on *redistest.Server) {
		l := &listener{conns: make(chan net.Conn), closed: make(chan struct{})}
		s := &site{t: t, base: "http://127.0.0.1:7379", web: &http.Transport{DialContext: l.dial}}
		o.Client, o.Listen, o.Logger = on.Client(), "127.0.0.1:7379", s.log.Logger()
		s.Server = New(o)
		ctx, cancel := context.WithCancel(context.Background())
		ended := make(chan error, 1)
		go func() { ended <- s.Run(ctx, l) }()
		s.stop = sync.OnceFunc(func() {
			cancel()
			if err := <-ended; err != nil {
				t.Errorf("the server ended with %v", err)
			}
		})
		t.Cleanup(s.stop)
		test(t, on, s)
	})
}

// A listener accepts connections in memory.
type listener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *listener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	l.conns <- server
	return client, nil
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error   { close(l.closed); return nil }
func (l *listener) Addr() net.Addr { return new(net.TCPAddr) }

// do sends a request after applying change. Cleanup closes the response body.
func (s *site) do(method, target, body string, change ...func(*http.Request)) *http.Response {
	s.t.Helper()
	ctx := s.t.Context()
	r, err := http.NewRequestWithContext(ctx, method, s.base+target, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	if body != "" {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	for _, c := range change {
		c(r)
	}
	resp, err := s.web.RoundTrip(r)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = resp.Body.Close() }) // a stream may have ended
	return resp
}

func (s *site) text(resp *http.Response) string {
	s.t.Helper()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	return string(body)
}

func header(name, value string) func(*http.Request) {
	return func(r *http.Request) { r.Header.Set(name, value) }
}

// An eventReader reads an event stream.
type eventReader struct {
	t     *testing.T
	lines *bufio.Reader
	close func() // hangs up, as a browser does; Body.Close would first wait for more data
}

// watch opens a stream and reads its greeting.
func (s *site) watch(query string) *eventReader {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	resp := s.do("GET", "/events"+query, "", func(r *http.Request) { *r = *r.WithContext(ctx) })
	stream := &eventReader{s.t, bufio.NewReader(resp.Body), cancel}
	if h := next[hello](stream); h.Break != s.AllowBreak || (h.Forgery != "") != s.AllowBreak {
		s.t.Errorf("the greeting is %+v, but AllowBreak is %v", h, s.AllowBreak)
	}
	return stream
}

// next returns the data of the next event.
func next[T any](s *eventReader) (v T) {
	s.t.Helper()
	for {
		line, err := s.lines.ReadString('\n')
		if err != nil {
			s.t.Fatalf("the stream ended: %q, %v", line, err)
		}
		if data, ok := strings.CutPrefix(line, "data: "); ok {
			if err := json.Unmarshal([]byte(data), &v); err != nil {
				s.t.Fatalf("%s: %v", data, err)
			}
			return v
		}
	}
}

// firstNews returns the first event after a stream's greeting, as JSON.
func (s *site) firstNews(query string) string {
	s.t.Helper()
	return string(next[json.RawMessage](s.watch(query)))
}

// hold locks key as another process would, until the test ends.
func hold(t *testing.T, on *redistest.Server, key, owner string) *warlock.Mutex {
	t.Helper()
	m := warlock.NewMutex(on.Client(), key, ttl, warlock.WithOwner(owner))
	if err := m.LockContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	return m
}

// permits has each owner acquire a permit of key, or wait if none is free.
func permits(t *testing.T, on *redistest.Server, key string, limit int, owners ...string) {
	t.Helper()
	for i, owner := range owners {
		s := warlock.NewSemaphore(on.Client(), key, limit, ttl, warlock.WithOwner(owner))
		go func() { _ = s.Acquire(t.Context()) }()
		redistest.Eventually(t, func() bool {
			s, err := warlock.Inspect(t.Context(), on.Admin, key)
			return err == nil && len(s.Holders)+len(s.Waiting) == i+1
		}, "%s holds a permit, or waits", owner)
	}
}

// queue starts a waiter for key and returns once it is nth in the queue. The
// channel is closed when it acquires the lock.
func queue(t *testing.T, on *redistest.Server, key, owner string, nth int) <-chan struct{} {
	t.Helper()
	m := warlock.NewMutex(on.Client(), key, ttl, warlock.WithOwner(owner))
	locked := make(chan struct{})
	go func() {
		if m.LockContext(t.Context()) == nil {
			close(locked)
		}
	}()
	on.WaitIdle()
	redistest.Eventually(t, func() bool {
		s, err := warlock.Inspect(t.Context(), on.Admin, key)
		return err == nil && len(s.Waiting) == nth
	}, "%s waits", owner)
	return locked
}

// everyByte returns all 256 byte values, URL syntax and non-ASCII text.
func everyByte() string {
	var b strings.Builder
	for c := range 256 {
		b.WriteByte(byte(c))
	}
	return b.String() + "a/b?c=d&key=e#f%00%zz+ü漢 "
}
