package serve

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/holder"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

var breakable = Options{AllowBreak: true}

// breakForm returns the body of a request to break key.
func (s *site) breakForm(key string, ids ...string) string {
	form := "key=" + ref(key)
	for _, id := range ids {
		form += "&holder=" + s.secret.holderRef(key, id)
	}
	return form
}

// postBreak sends a request to break a lock, as a page does.
func (s *site) postBreak(form string) (b breakResult) {
	s.t.Helper()
	resp := s.do("POST", "/break", form, header(csrfHeader, s.secret.csrfToken()),
		header("Origin", s.base), header("Sec-Fetch-Site", "same-origin"))
	text := s.text(resp)
	if err := json.Unmarshal([]byte(text), &b); err != nil {
		s.t.Fatalf("%s: %s", resp.Status, text)
	}
	return b
}

func holderID(t *testing.T, on *redistest.Server, key string) string {
	t.Helper()
	s, err := warlock.Inspect(t.Context(), on.Admin, key)
	if err != nil || len(s.Holders) == 0 {
		t.Fatalf("%v, %v", s, err)
	}
	return s.Holders[0].ID
}

func TestBreakNeverFreesANewerHolder(t *testing.T) {
	inSite(t, breakable, func(t *testing.T, on *redistest.Server, s *site) {
		const key = "invoice:42"
		hold(t, on, key, "web-1/1")
		seen := holderID(t, on, key)
		refs := []string{s.secret.holderRef(key, seen)}
		second := queue(t, on, key, "web-2/2", 1)
		b := s.postBreak(s.breakForm(key, seen))
		if !slices.Equal(b.Freed, refs) || b.NotHeld != nil {
			t.Errorf("the holder that was seen: %+v", b)
		}
		<-second
		b = s.postBreak(s.breakForm(key, seen))
		if !slices.Equal(b.NotHeld, refs) || b.Freed != nil {
			t.Errorf("a second time: %+v", b)
		}
		if id := holderID(t, on, key); id == seen || !strings.Contains(id, "web-2/2") {
			t.Errorf("%q holds the lock", id)
		}
		if log := s.log.String(); !strings.Contains(log, key) || !strings.Contains(log, seen) ||
			strings.Count(log, "lock broken") != 1 {
			t.Errorf("the log is %s", log)
		}
	})
}

func TestBreakOfAnyBytes(t *testing.T) {
	inSite(t, breakable, func(t *testing.T, on *redistest.Server, s *site) {
		key := "k" + everyByte()
		for _, id := range []string{"", everyByte()} {
			on.Do("SET", key, id, "PX", ttl.Milliseconds(), "NX")
			b := s.postBreak(s.breakForm(key, "other", id))
			if len(b.Freed) != 1 || len(b.NotHeld) != 1 || on.Do("EXISTS", key) != int64(0) {
				t.Errorf("%q: %+v", id, b)
			}
		}
	})
}

// A holder that Inspect truncates or omits is not reported as gone.
func TestBreakBeyondWhatInspectReturns(t *testing.T) {
	inSite(t, breakable, func(t *testing.T, on *redistest.Server, s *site) {
		long := strings.Repeat("x", holder.MaxIDLen)
		on.Do("SET", "long", long+"x")
		permits(t, on, "many", 1, "web-1/1")
		first := holderID(t, on, "many")
		for i := range 1000 {
			on.Do("ZADD", "warlock:{many}:readers", time.Now().Add(time.Hour).UnixMilli(), i)
		}
		for _, c := range []struct{ key, id, want string }{
			{"long", long, "too long"}, {"many", first, "too many holders"},
		} {
			b := s.postBreak(s.breakForm(c.key, c.id))
			if len(b.Unknown) != 1 || !strings.Contains(b.Error, c.want) {
				t.Errorf("%s: %+v", c.key, b)
			}
		}
	})
}

func TestBreakIsUnknownWithoutRedis(t *testing.T) {
	inSite(t, breakable, func(t *testing.T, on *redistest.Server, s *site) {
		on.Kill()
		if b := s.postBreak(s.breakForm("a", "x")); len(b.Unknown) != 1 || b.Error == "" {
			t.Errorf("%+v", b)
		}
		if log := s.log.String(); !strings.Contains(log, "attempt to break a lock") {
			t.Errorf("the log is %s", log)
		}
	})
}

func TestBreakIsProtected(t *testing.T) {
	inSite(t, breakable, func(t *testing.T, on *redistest.Server, s *site) {
		hold(t, on, "a", "web-1/1")
		form := s.breakForm("a", holderID(t, on, "a"))
		forgery := header(csrfHeader, s.secret.csrfToken())
		inQuery := func(r *http.Request) { r.URL.RawQuery = form }
		type change = func(*http.Request)
		for name, c := range map[string]struct {
			method, form string
			change       []change
			want         int
		}{
			"no token": {"POST", form, nil, http.StatusForbidden},
			"a wrong token": {"POST", form,
				[]change{header(csrfHeader, "x")}, http.StatusForbidden},
			"another origin": {"POST", form,
				[]change{forgery, header("Origin", "http://evil.example")}, http.StatusForbidden},
			"another site": {"POST", form,
				[]change{forgery, header("Sec-Fetch-Site", "cross-site")}, http.StatusForbidden},
			"not a POST":   {"GET", "", []change{forgery}, http.StatusMethodNotAllowed},
			"no holder":    {"POST", "key=a", []change{forgery}, http.StatusBadRequest},
			"no key":       {"POST", "holder=a", []change{forgery}, http.StatusBadRequest},
			"key in query": {"POST", "x=y", []change{forgery, inQuery}, http.StatusBadRequest},
			"too long": {"POST", "holder=" + strings.Repeat("x", maxBreakBytes),
				[]change{forgery}, http.StatusBadRequest},
		} {
			if resp := s.do(c.method, "/break", c.form, c.change...); resp.StatusCode != c.want {
				t.Errorf("%s: %s", name, resp.Status)
			}
		}
		if on.Get("a") == "" {
			t.Error("the lock was broken")
		}
	})
}

func TestBreakMustBeAllowed(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, on *redistest.Server, s *site) {
		hold(t, on, "a", "web-1/1")
		form := s.breakForm("a", holderID(t, on, "a"))
		resp := s.do("POST", "/break", form, header(csrfHeader, s.secret.csrfToken()))
		text := s.text(resp)
		if resp.StatusCode != http.StatusForbidden || !strings.Contains(text, "--allow-break") {
			t.Errorf("without --allow-break: %s: %s", resp.Status, text)
		}
		if on.Get("a") == "" {
			t.Error("the lock was broken")
		}
	})
}
