package serve

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// sessionLifetime is how long a login stays valid.
const sessionLifetime = 12 * time.Hour

// A secret is a per-process key that signs session cookies, the CSRF token and holders.
type secret [32]byte

func newSecret() (s secret) {
	rand.Read(s[:]) // never fails
	return s
}

func (s secret) sign(text string) string {
	mac := hmac.New(sha256.New, s[:])
	mac.Write([]byte(text))
	return hex.EncodeToString(mac.Sum(nil))
}

// newSession returns the value of a new session cookie: a signed expiry time. It does
// not contain the access token.
func (s secret) newSession(now time.Time) string {
	until := strconv.FormatInt(now.Add(sessionLifetime).Unix(), 10)
	return until + "." + s.sign("pass "+until)
}

// validSession reports whether value is an authentic, unexpired session cookie.
func (s secret) validSession(value string, now time.Time) bool {
	until, signature, _ := strings.Cut(value, ".")
	seconds, err := strconv.ParseInt(until, 10, 64)
	return err == nil && secureEqual(signature, s.sign("pass "+until)) && now.Unix() < seconds
}

// csrfToken returns the token that a break request must carry. Pages receive it
// in the hello event, which other origins cannot read.
func (s secret) csrfToken() string { return s.sign("break") }

// holderRef returns the name by which a page refers to a holder of key. The ID, which may be
// another program's data, can be neither read nor guessed from it.
func (s secret) holderRef(key, id string) string {
	return s.sign("holder " + strconv.Quote(key) + id)[:32]
}

// secureEqual compares a and b in constant time, without leaking their lengths.
func secureEqual(a, b string) bool {
	x, y := sha256.Sum256([]byte(a)), sha256.Sum256([]byte(b))
	return subtle.ConstantTimeCompare(x[:], y[:]) == 1
}

// bearer returns the token of an Authorization header, or "".
func bearer(header string) string {
	scheme, token, _ := strings.Cut(header, " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}

// loggedIn reports whether r has the access token or a valid session cookie.
func (s *Server) loggedIn(r *http.Request) bool {
	if s.Token == "" {
		return true
	}
	if token := bearer(r.Header.Get("Authorization")); token != "" {
		return secureEqual(token, s.Token)
	}
	cookie, err := r.Cookie(s.cookieName(r))
	return err == nil && s.secret.validSession(cookie.Value, time.Now())
}

// cookieName tells apart the servers that share a host's cookies: those behind one proxy by the
// port they listen on, and those behind tunnels by the port that the browser uses.
func (s *Server) cookieName(r *http.Request) string {
	_, listenPort := splitHost(s.Listen)
	_, browserPort := splitHost(r.Host)
	return "warlock-" + listenPort + "-" + browserPort
}

// requireLogin responds to an unauthenticated request. Pages get the login form.
func (s *Server) requireLogin(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("WWW-Authenticate", `Bearer realm="warlock"`)
	switch r.URL.Path {
	case "/", "/lock":
		serveForm(w, "login.html")
	default:
		http.Error(w, "the token is missing or wrong", http.StatusUnauthorized)
	}
}

// serveForm responds with a login form. It relaxes the referrer policy: under
// no-referrer, a browser posts the form with the Origin "null", which any other
// site can also send.
func serveForm(w http.ResponseWriter, name string) {
	w.Header().Set("Referrer-Policy", "same-origin")
	serveFile(w, http.StatusUnauthorized, name)
}

// maxLoginBytes is the size limit of a login request.
const maxLoginBytes = 16 << 10

// login handles the login form and redirects back to the page.
func (s *Server) login(w http.ResponseWriter, r *http.Request) {
	if !s.sameOrigin(r) {
		http.Error(w, "cross-site request rejected", http.StatusForbidden)
		return
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxLoginBytes)
	token := strings.TrimSpace(r.PostFormValue("token"))
	if s.Token == "" || !secureEqual(token, s.Token) {
		s.Logger.Warn("login failed: wrong token", "from", r.RemoteAddr)
		serveForm(w, "wrong.html")
		return
	}
	http.SetCookie(w, &http.Cookie{
		Name: s.cookieName(r), Value: s.secret.newSession(time.Now()), Path: "/", HttpOnly: true,
		SameSite: http.SameSiteLaxMode, // stay logged in when following a link from elsewhere
		Secure:   r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https",
	})
	// Use a relative URL, because a proxy may add a path prefix.
	page := "." + r.URL.Path
	if r.URL.RawQuery != "" {
		page += "?" + r.URL.RawQuery
	}
	w.Header().Set("Location", page)
	w.WriteHeader(http.StatusSeeOther)
}
