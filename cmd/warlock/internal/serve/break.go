package serve

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/warlock-go/warlock"
)

const (
	maxBreakBytes = 4 << 20          // size limit of a break request
	breakTimeout  = 20 * time.Second // long, because each holder takes one Redis request

	// csrfHeader carries the CSRF token. A cross-origin page cannot set it.
	csrfHeader = "X-Warlock-Forgery"
)

// A breakResult is the response to a break request. Each requested holder's ID, as
// encoded by ref, is in exactly one list.
type breakResult struct {
	Freed   []string `json:"freed"`   // held the lock and was released
	NotHeld []string `json:"notHeld"` // no longer held the lock
	Unknown []string `json:"unknown"` // may still hold the lock; see Error
	Error   string   `json:"error,omitempty"`
}

// breakLock releases the holders listed in the request, which are the ones the
// user saw. A holder that acquired the lock later keeps it.
func (s *Server) breakLock(w http.ResponseWriter, r *http.Request) {
	if status, problem := s.checkBreak(r); problem != "" {
		http.Error(w, problem, status)
		return
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxBreakBytes)
	if err := r.ParseForm(); err != nil {
		http.Error(w, "cannot parse the request", http.StatusBadRequest)
		return
	}
	key, ids := r.PostForm.Get("key"), r.PostForm["id"]
	if key == "" || len(ids) == 0 {
		http.Error(w, "the request needs a key and at least one id", http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), breakTimeout)
	defer cancel()
	result := s.releaseAll(ctx, key, ids)
	event := "lock broken from the web page"
	if len(result.Freed) == 0 {
		event = "attempt to break a lock from the web page"
	}
	s.Logger.Info(event, "key", key, "from", r.RemoteAddr,
		"freed", result.Freed, "not held", result.NotHeld, "unknown", result.Unknown)
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(encode(result)) // the client may have disconnected
}

// checkBreak returns an HTTP status and a message if r must be rejected.
func (s *Server) checkBreak(r *http.Request) (status int, problem string) {
	switch {
	case !s.AllowBreak:
		return http.StatusForbidden, "breaking locks is disabled: restart with --allow-break"
	case !sameOrigin(r.Header, s.hostAllowed):
		return http.StatusForbidden, "cross-site request rejected"
	case !secureEqual(r.Header.Get(csrfHeader), s.secret.csrfToken()):
		return http.StatusForbidden, "invalid CSRF token, perhaps after a restart: reload the page"
	}
	return 0, ""
}

func (s *Server) releaseAll(ctx context.Context, key string, ids []string) (b breakResult) {
	for _, id := range ids {
		name := ref(id)
		switch err := warlock.Release(ctx, s.Client, key, id); {
		case err == nil:
			b.Freed = append(b.Freed, name)
		case errors.Is(err, warlock.ErrNotHeld):
			b.NotHeld = append(b.NotHeld, name)
		default:
			b.Unknown, b.Error = append(b.Unknown, name), errorText(err)
		}
	}
	return b
}
