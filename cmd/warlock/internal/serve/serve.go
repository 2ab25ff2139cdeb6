// Package serve implements the web UI of warlock serve.
package serve

import (
	"context"
	"embed"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
)

// Options configures a Server.
type Options struct {
	Client     redis.UniversalClient
	Redis      string   // server and database to display, without credentials
	Pattern    string   // Redis glob pattern for the keys to serve, or "" for all
	Listen     string   // listen address, including the port
	Hosts      []string // additional allowed Host headers
	Token      string   // access token, or "" for no authentication
	AllowBreak bool
	Logger     *slog.Logger
}

// A Server serves the web UI. All open list pages share one Board, which polls
// Redis only while at least one of them is open.
type Server struct {
	Options
	secret secret
	hub    *hub
	stop   context.CancelFunc // ends the event streams
	board  *board.Board
}

// New returns a Server. It does not listen yet.
func New(o Options) *Server {
	life, stop := context.WithCancel(context.Background())
	return &Server{
		Options: o, secret: newSecret(), hub: newHub(life, maxStreams), stop: stop,
		board: &board.Board{
			Client: o.Client, Pattern: o.Pattern, Every: listPause, MaxLocks: maxLocks,
		},
	}
}

const shutdownTimeout = 5 * time.Second

// Run serves on l until ctx is done, in which case it returns nil. It closes l and
// all streams, and waits up to shutdownTimeout for requests in flight.
func (s *Server) Run(ctx context.Context, l net.Listener) error {
	server := &http.Server{
		Handler:           s.Handler(),
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       30 * time.Second,
		WriteTimeout:      30 * time.Second, // a stream sets its own
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    64 << 10,
		ErrorLog:          slog.NewLogLogger(s.Logger.Handler(), slog.LevelWarn),
	}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(l) }()
	var err error
	select {
	case err = <-failed:
	case <-ctx.Done():
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()
	s.stop()
	if server.Shutdown(ctx) != nil {
		_ = server.Close() // timed out
	}
	s.hub.close(ctx)
	return err
}

// Handler returns the handler for all routes.
func (s *Server) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		serveFile(w, http.StatusOK, "list.html")
	})
	mux.HandleFunc("GET /lock", func(w http.ResponseWriter, r *http.Request) {
		status, _ := s.checkKey(r.URL.Query().Get("key")) // the page gets the reason from /events
		serveFile(w, status, "lock.html")
	})
	mux.HandleFunc("POST /{$}", s.login)
	mux.HandleFunc("POST /lock", s.login)
	for _, name := range []string{
		styleFile, iconFile, "list.js", "lock.js", "live.js", "rows.js", "search.js",
	} {
		mux.HandleFunc("GET /"+name, func(w http.ResponseWriter, _ *http.Request) {
			serveFile(w, http.StatusOK, name)
		})
	}
	mux.HandleFunc("GET /events", s.stream)
	mux.HandleFunc("POST /break", s.breakLock)
	return s.guarded(mux)
}

// guarded wraps next with security headers, the Host check and authentication.
func (s *Server) guarded(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		setSecurityHeaders(w.Header())
		switch {
		case !hostAllowed(r.Host, s.Listen, s.Hosts):
			problem := fmt.Sprintf("host %q is not allowed: add it with --host", r.Host)
			http.Error(w, problem, http.StatusMisdirectedRequest)
		case s.loggedIn(r) || isPublic(r):
			next.ServeHTTP(w, r)
		default:
			s.requireLogin(w, r)
		}
	})
}

// sameOrigin reports whether r comes from a page of this server. That page is at the host that r
// is for or, since a proxy may change the Host header, at one of s.Hosts. Any other port of
// loopback may belong to another program.
func (s *Server) sameOrigin(r *http.Request) bool {
	return sameOrigin(r.Header, func(host string) bool {
		return host == r.Host || hasName(host, s.Hosts...)
	})
}

// checkKey returns the HTTP status for a request about key, and a message if the request must
// be rejected. Every route that takes a key calls it before it asks Redis.
func (s *Server) checkKey(key string) (status int, problem string) {
	switch {
	case key == "":
		return http.StatusBadRequest, "the key is missing"
	case !board.Match(s.Pattern, key):
		return http.StatusForbidden,
			fmt.Sprintf("the key %s does not match the pattern %s", text(key), text(s.Pattern))
	}
	return http.StatusOK, ""
}

// The assets that the login form needs.
const (
	styleFile = "page.css"
	iconFile  = "icon.svg"
)

// isPublic reports whether r is a login or fetches one of the login form's assets.
func isPublic(r *http.Request) bool {
	switch r.URL.Path {
	case "/", "/lock":
		return r.Method == http.MethodPost
	case "/" + styleFile, "/" + iconFile:
		return true
	}
	return false
}

//go:embed page
var files embed.FS

// contentTypes lists the content types, because the system's MIME table may be wrong.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".svg":  "image/svg+xml",
}

// serveFile responds with a file from the embedded page directory.
func serveFile(w http.ResponseWriter, status int, name string) {
	content, err := files.ReadFile("page/" + name)
	if err != nil {
		panic(err) // the file is embedded
	}
	w.Header().Set("Content-Type", contentTypes[path.Ext(name)])
	w.WriteHeader(status)
	_, _ = w.Write(content) // the client may have disconnected
}
