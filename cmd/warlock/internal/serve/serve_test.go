package serve

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestSecurityHeaders(t *testing.T) {
	inSite(t, Options{Token: token}, func(t *testing.T, _ *redistest.Server, s *site) {
		for _, target := range []string{
			"/", "/lock?key=a", "/page.css", "/list.js", "/nothing", "/events",
		} {
			for _, auth := range []string{"", "Bearer " + token} {
				resp := s.do("GET", target, "", header("Authorization", auth))
				for name, want := range map[string]string{
					"Content-Security-Policy": policy, "X-Content-Type-Options": "nosniff",
					"Cache-Control": "no-store",
				} {
					if got := resp.Header.Get(name); got != want {
						t.Errorf("%s with %q: %s is %q", target, auth, name, got)
					}
				}
				switch got := resp.Header.Get("Referrer-Policy"); got {
				case "no-referrer", "same-origin": // the login form uses same-origin
				default:
					t.Errorf("%s with %q: Referrer-Policy is %q", target, auth, got)
				}
			}
		}
	})
}

func TestForeignHostIsRefused(t *testing.T) {
	inSite(t, Options{Hosts: []string{"locks.example"}}, func(
		t *testing.T, _ *redistest.Server, s *site,
	) {
		host := func(h string) func(*http.Request) { return func(r *http.Request) { r.Host = h } }
		for _, target := range []string{"/", "/page.css", "/events", "/lock?key=a"} {
			resp := s.do("GET", target, "", host("evil.example:7379"))
			if resp.StatusCode != http.StatusMisdirectedRequest {
				t.Errorf("%s: %s", target, resp.Status)
			}
		}
		if resp := s.do("GET", "/", "", host("locks.example")); resp.StatusCode != http.StatusOK {
			t.Errorf("an allowed host: %s", resp.Status)
		}
	})
}

func TestEachRequestNeedsTheToken(t *testing.T) {
	inSite(t, Options{Token: token, AllowBreak: true}, func(
		t *testing.T, _ *redistest.Server, s *site,
	) {
		requests := []struct{ method, target string }{
			{"GET", "/"}, {"GET", "/lock?key=a"}, {"GET", "/nothing"}, {"GET", "/list.js"},
			{"GET", "/lock.js"}, {"GET", "/live.js"}, {"GET", "/rows.js"}, {"GET", "/events"},
			{"GET", "/search.js"}, {"GET", "/events?key=a"}, {"POST", "/break"},
		}
		for _, r := range requests {
			for _, auth := range []string{"", "Bearer", "Bearer wrong", "Basic " + token, token} {
				resp := s.do(r.method, r.target, "", header("Authorization", auth))
				if resp.StatusCode != http.StatusUnauthorized {
					t.Errorf("%s %s with %q: %s", r.method, r.target, auth, resp.Status)
				}
			}
			resp := s.do(r.method, r.target, "", header("Authorization", "bearer "+token))
			if resp.StatusCode == http.StatusUnauthorized {
				t.Errorf("%s %s is refused with the token", r.method, r.target)
			}
		}
	})
}

const (
	lockPage = "/lock?key=a%00%2Fb"
	form     = "token=correct+horse+battery+staple"
)

func TestLoginByForm(t *testing.T) {
	inSite(t, Options{Token: token}, func(t *testing.T, _ *redistest.Server, s *site) {
		ask := s.text(s.do("GET", lockPage, ""))
		if !strings.Contains(ask, `type="password"`) || strings.Contains(ask, token) {
			t.Errorf("the form is\n%s", ask)
		}
		wrong := s.do("POST", lockPage, "token=wrong")
		text := s.text(wrong)
		if wrong.StatusCode != http.StatusUnauthorized ||
			!strings.Contains(text, "Incorrect token") {
			t.Errorf("a wrong token: %s\n%s", wrong.Status, text)
		}
		foreign := s.do("POST", lockPage, form, header("Origin", "http://evil.example"))
		if foreign.StatusCode != http.StatusForbidden {
			t.Errorf("a cross-site login: %s", foreign.Status)
		}
		login := s.do("POST", lockPage, form, header("Origin", s.base))
		if login.StatusCode != http.StatusSeeOther || login.Header.Get("Location") != "."+lockPage {
			t.Fatalf("the token: %s to %q", login.Status, login.Header.Get("Location"))
		}
		cookie := login.Cookies()[0]
		if !cookie.HttpOnly || cookie.SameSite != http.SameSiteLaxMode || cookie.Secure {
			t.Errorf("the cookie is %v", cookie)
		}
		secure := s.do("POST", lockPage, form, header("X-Forwarded-Proto", "https"))
		if !secure.Cookies()[0].Secure {
			t.Error("behind a TLS proxy, a browser may send the cookie without TLS")
		}
		with := func(r *http.Request) { r.AddCookie(cookie) }
		if resp := s.do("GET", lockPage, "", with); resp.StatusCode != http.StatusOK {
			t.Errorf("with the cookie: %s", resp.Status)
		}
		cookie.Value += "0"
		if resp := s.do("GET", lockPage, "", with); resp.StatusCode != http.StatusUnauthorized {
			t.Errorf("with another cookie: %s", resp.Status)
		}
		if log := s.log.String(); strings.Contains(log+cookie.String(), "horse") {
			t.Errorf("the token is in the cookie %v or in the log %s", cookie, log)
		}
	})
}

func TestSessionExpires(t *testing.T) {
	secret, now := newSecret(), time.Unix(1_800_000_000, 0)
	pass := secret.newSession(now)
	until, signature, _ := strings.Cut(pass, ".")
	for _, c := range []struct {
		value string
		at    time.Time
		want  bool
	}{
		{pass, now, true},
		{pass, now.Add(sessionLifetime - 1), true},
		{pass, now.Add(sessionLifetime), false},
		{until + "0." + signature, now, false},
		{until + "." + secret.csrfToken(), now, false},
		{until, now, false},
		{"", now, false},
		{newSecret().newSession(now), now, false},
	} {
		if got := secret.validSession(c.value, c.at); got != c.want {
			t.Errorf("validSession(%q, %v) = %v", c.value, c.at, got)
		}
	}
}

// viaPort sends a request as it arrives through a tunnel from a port of the browser's machine.
func viaPort(port string) func(*http.Request) {
	return func(r *http.Request) { r.Host = "localhost:" + port }
}

// A page on another port of localhost belongs to another program, even on the port of --listen.
func TestOriginThroughATunnel(t *testing.T) {
	inSite(t, Options{Token: token}, func(t *testing.T, _ *redistest.Server, s *site) {
		for origin, want := range map[string]int{
			"http://localhost:8000": http.StatusSeeOther,
			"http://localhost:8001": http.StatusForbidden,
			"http://localhost:7379": http.StatusForbidden,
			"http://127.0.0.1:8000": http.StatusForbidden,
		} {
			resp := s.do("POST", "/", form, viaPort("8000"), header("Origin", origin))
			if resp.StatusCode != want {
				t.Errorf("a login from %s: %s", origin, resp.Status)
			}
		}
	})
}
