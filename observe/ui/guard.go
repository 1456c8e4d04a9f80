package ui

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
)

// Listen listens on a loopback HOST:PORT, and rejects any other address because
// the UI has no authentication.
func Listen(address string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(address)
	if err == nil {
		_, err = strconv.ParseUint(port, 10, 16)
	}
	if err != nil {
		return nil, fmt.Errorf("invalid address %q: want HOST:PORT, such as 127.0.0.1:12000", address)
	}
	if !isLoopback(host) {
		return nil, fmt.Errorf("%q is not a loopback address, and the UI has no authentication: use 127.0.0.1 or [::1], and an SSH tunnel for remote access", address)
	}
	if strings.EqualFold(host, "localhost") {
		host = "127.0.0.1" // The resolver could return any address.
	}
	return net.Listen("tcp", net.JoinHostPort(host, port))
}

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || (err == nil && ip.IsLoopback())
}

var securityHeaders = map[string]string{
	"Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
		"form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
	"X-Content-Type-Options":       "nosniff",
	"X-Frame-Options":              "DENY",
	"Referrer-Policy":              "no-referrer",
	"Cross-Origin-Opener-Policy":   "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
	"Cache-Control":                "no-store",
}

// guard keeps other web sites from using a local UI through the user's browser.
func guard(next http.Handler) http.Handler { return guardWith(true, next) }

// guardShared checks neither Host nor Origin, since a proxy may change the one and
// not the other. A site that rebinds its name to the UI has no user's credentials,
// and the browser lets no other origin read a response.
func guardShared(next http.Handler) http.Handler { return guardWith(false, next) }

func guardWith(local bool, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, value := range securityHeaders {
			w.Header().Set(name, value)
		}
		switch {
		case local && !isLoopback(hostOf(r)): // DNS rebinding. Any port is fine: it may be forwarded.
			http.Error(w, "Rejected the Host header: open the UI as localhost, 127.0.0.1 or [::1].", http.StatusForbidden)
		case local && hasOtherOrigin(r), isCrossSite(r):
			http.Error(w, "Rejected a request from another site.", http.StatusForbidden)
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "The UI is read-only.", http.StatusMethodNotAllowed)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func hostOf(r *http.Request) string {
	if host, _, err := net.SplitHostPort(r.Host); err == nil {
		return host
	}
	return strings.TrimSuffix(strings.TrimPrefix(r.Host, "["), "]")
}

func hasOtherOrigin(r *http.Request) bool {
	origin := r.Header.Get("Origin")
	return origin != "" && origin != "http://"+r.Host
}

// isCrossSite allows links from other sites, which cannot read the page.
func isCrossSite(r *http.Request) bool {
	switch r.Header.Get("Sec-Fetch-Site") {
	case "", "none", "same-origin":
		return false
	}
	return r.Header.Get("Sec-Fetch-Mode") != "navigate" || r.Header.Get("Sec-Fetch-Dest") != "document"
}
