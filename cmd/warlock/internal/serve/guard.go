package serve

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// policy is the Content-Security-Policy of every response. It allows only this
// server's scripts and styles, and stops scripts from turning text into markup.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; " +
	"img-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

// setSecurityHeaders sets the security headers of every response.
func setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
}

// Loopback reports whether address is reachable only locally.
func Loopback(address string) bool {
	host, _ := splitHost(address)
	if host == "localhost" {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.Unmap().IsLoopback()
}

// hostAllowed reports whether host is an acceptable Host header for a server that
// listens on listen. The check prevents DNS rebinding attacks.
//
// It accepts the listen address, any entry in names, and loopback on any port, because a tunnel
// may change the port. No other site can have a loopback name.
func hostAllowed(host, listen string, names []string) bool {
	return Loopback(host) || hasName(host, listen) || hasName(host, names...)
}

// hasName reports whether host is one of names. A name without a port matches any port, or none.
func hasName(host string, names ...string) bool {
	name, port := splitHost(host)
	return name != "" && slices.ContainsFunc(names, func(allowed string) bool {
		other, otherPort := splitHost(allowed)
		return name == other && (otherPort == "" || samePort(port, otherPort))
	})
}

// samePort reports whether a request's port matches the port served. Browsers omit
// 80 and, behind a TLS proxy, 443.
func samePort(port, served string) bool {
	return port == served || port == "" && (served == "80" || served == "443")
}

// splitHost returns host's normalized name and its port, which may be empty.
func splitHost(host string) (name, port string) {
	name, port, err := net.SplitHostPort(host)
	if err != nil {
		name, port = host, ""
		if strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]") {
			name = strings.Trim(host, "[]")
		}
	}
	if ip, err := netip.ParseAddr(name); err == nil { // IPv6 has several forms
		return ip.WithZone("").String(), port
	}
	return strings.TrimSuffix(strings.ToLower(name), "."), port
}

// sameOrigin reports whether a request comes from a page on a served host, or from
// a client that is not a browser. Browsers send at least one of the two headers
// with every POST.
func sameOrigin(h http.Header, served func(host string) bool) bool {
	if site := h.Get("Sec-Fetch-Site"); site != "" && site != "same-origin" {
		return false
	}
	origin := h.Get("Origin")
	if origin == "" {
		return true
	}
	u, err := url.Parse(origin)
	return err == nil && served(u.Host)
}
