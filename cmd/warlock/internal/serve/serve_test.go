package serve

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestEachAnswerIsProtected(t *testing.T) {
	inSite(t, Options{Token: token}, func(t *testing.T, _ *redistest.Server, s *site) {
		for _, target := range []string{
			"/", "/lock?key=a", "/page.css", "/list.js", "/nothing", "/events",
		} {
			for _, auth := range []string{"", "Bearer " + token} {
				answer := s.do("GET", target, "", header("Authorization", auth))
				for name, want := range map[string]string{
					"Content-Security-Policy": policy, "X-Content-Type-Options": "nosniff",
					"Cache-Control": "no-store",
				} {
					if got := answer.Header.Get(name); got != want {
						t.Errorf("%s with %q: %s is %q", target, auth, name, got)
					}
				}
				switch got := answer.Header.Get("Referrer-Policy"); got {
				case "no-referrer", "same-origin": // the second is of the form of the token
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
			answer := s.do("GET", target, "", host("evil.example:7379"))
			if answer.StatusCode != http.StatusMisdirectedRequest {
				t.Errorf("%s: %s", target, answer.Status)
			}
		}
		if answer := s.do("GET", "/", "", host("locks.example")); answer.StatusCode != http.StatusOK {
			t.Errorf("a host that is named: %s", answer.Status)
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
			{"GET", "/events?key=a"}, {"POST", "/break"},
		}
		for _, r := range requests {
			for _, auth := range []string{"", "Bearer", "Bearer wrong", "Basic " + token, token} {
				answer := s.do(r.method, r.target, "", header("Authorization", auth))
				if answer.StatusCode != http.StatusUnauthorized {
					t.Errorf("%s %s with %q: %s", r.method, r.target, auth, answer.Status)
				}
			}
			answer := s.do(r.method, r.target, "", header("Authorization", "bearer "+token))
			if answer.StatusCode == http.StatusUnauthorized {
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
		if wrong.StatusCode != http.StatusUnauthorized || !strings.Contains(text, "The token is wrong") {
			t.Errorf("a wrong token: %s\n%s", wrong.Status, text)
		}
		foreign := s.do("POST", lockPage, form, header("Origin", "http://evil.example"))
		if foreign.StatusCode != http.StatusForbidden {
			t.Errorf("a form of another site: %s", foreign.Status)
		}
		let := s.do("POST", lockPage, form, header("Origin", s.base))
		if let.StatusCode != http.StatusSeeOther || let.Header.Get("Location") != "."+lockPage {
			t.Fatalf("the token: %s to %q", let.Status, let.Header.Get("Location"))
		}
		cookie := let.Cookies()[0]
		if !cookie.HttpOnly || cookie.SameSite != http.SameSiteLaxMode || cookie.Secure {
			t.Errorf("the cookie is %v", cookie)
		}
		with := func(r *http.Request) { r.AddCookie(cookie) }
		if answer := s.do("GET", lockPage, "", with); answer.StatusCode != http.StatusOK {
			t.Errorf("with the cookie: %s", answer.Status)
		}
		cookie.Value += "0"
		if answer := s.do("GET", lockPage, "", with); answer.StatusCode != http.StatusUnauthorized {
			t.Errorf("with another cookie: %s", answer.Status)
		}
		if log := s.log.String(); strings.Contains(log+cookie.String(), "horse") {
			t.Errorf("the token is in the cookie %v or in the log %s", cookie, log)
		}
	})
}

func TestCookieBehindTLSStaysThere(t *testing.T) {
	inSite(t, Options{Token: token}, func(t *testing.T, _ *redistest.Server, s *site) {
		answer := s.do("POST", lockPage, form, header("X-Forwarded-Proto", "https"))
		if !answer.Cookies()[0].Secure {
			t.Error("a browser may send the cookie without TLS")
		}
	})
}

func TestPassEnds(t *testing.T) {
	secret, now := newSecret(), time.Unix(1_800_000_000, 0)
	pass := secret.pass(now)
	until, signature, _ := strings.Cut(pass, ".")
	for _, c := range []struct {
		value string
		at    time.Time
		want  bool
	}{
		{pass, now, true},
		{pass, now.Add(loginLasts - 1), true},
		{pass, now.Add(loginLasts), false},
		{until + "0." + signature, now, false},
		{until + "." + secret.forgeryToken(), now, false},
		{until, now, false},
		{"", now, false},
		{newSecret().pass(now), now, false},
	} {
		if got := secret.passes(c.value, c.at); got != c.want {
			t.Errorf("passes(%q, %v) = %v", c.value, c.at, got)
		}
	}
}
