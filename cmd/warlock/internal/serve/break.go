package serve

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/holder"
)

const (
	maxBreakBytes = 1 << 20          // size limit of a break request
	breakTimeout  = 20 * time.Second // long, because each holder takes one Redis request

	// csrfHeader carries the CSRF token. A cross-origin page cannot set it.
	csrfHeader = "X-Warlock-Forgery"
)

// A breakResult is the response to a break request. Each requested holder's reference is in
// exactly one list.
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
	key, refs := r.PostForm.Get("key"), r.PostForm["holder"]
	if status, problem := s.checkKey(key); problem != "" {
		http.Error(w, problem, status)
		return
	}
	if len(refs) == 0 {
		http.Error(w, "the request names no holder", http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), breakTimeout)
	defer cancel()
	result, freed := s.releaseAll(ctx, key, refs)
	event := "lock broken from the web page"
	if len(freed) == 0 {
		event = "attempt to break a lock from the web page"
	}
	s.Logger.Info(event, "key", key, "from", r.RemoteAddr,
		"freed", freed, "not held", len(result.NotHeld), "unknown", len(result.Unknown))
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(encode(result)) // the client may have disconnected
}

// checkBreak returns an HTTP status and a message if r must be rejected.
func (s *Server) checkBreak(r *http.Request) (status int, problem string) {
	switch {
	case !s.AllowBreak:
		return http.StatusForbidden, "breaking locks is disabled: restart with --allow-break"
	case !s.sameOrigin(r):
		return http.StatusForbidden, "cross-site request rejected"
	case !secureEqual(r.Header.Get(csrfHeader), s.secret.csrfToken()):
		return http.StatusForbidden, "invalid CSRF token, perhaps after a restart: reload the page"
	}
	return 0, ""
}

// releaseAll releases the holders of key that refs refer to. It also returns the names of
// those that it freed, for the log.
func (s *Server) releaseAll(
	ctx context.Context, key string, refs []string,
) (b breakResult, freed []string) {
	status, err := warlock.Inspect(ctx, s.Client, key)
	if err != nil {
		return breakResult{Unknown: refs, Error: errorText(err)}, nil
	}
	holders := make(map[string]warlock.Holder, len(status.Holders))
	for _, h := range status.Holders {
		holders[s.secret.holderRef(key, h.ID)] = h
	}
	for _, ref := range refs {
		h, listed := holders[ref]
		err := warlock.ErrNotHeld
		if listed {
			err = warlock.Release(ctx, s.Client, key, h.ID)
		}
		switch {
		case err == nil:
			row := newHolderRow(h)
			b.Freed, freed = append(b.Freed, ref), append(freed, cmp.Or(row.ID, row.Owner))
		case !errors.Is(err, warlock.ErrNotHeld):
			b.Unknown, b.Error = append(b.Unknown, ref), errorText(err)
		case !listed && status.MoreHolders > 0:
			b.Unknown, b.Error = append(b.Unknown, ref), "it has too many holders to check them all"
		case len(h.ID) >= holder.MaxIDLen:
			b.Unknown, b.Error = append(b.Unknown, ref), "the value is too long: delete it with DEL"
		default:
			b.NotHeld = append(b.NotHeld, ref)
		}
	}
	return b, freed
}
