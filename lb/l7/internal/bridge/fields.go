package bridge

import (
	"net/http"
	"net/url"
	"strings"
)

// endToEnd copies all but the hop-by-hop fields (RFC 9110, 7.6.1). The values
// are shared.
func endToEnd(from http.Header) http.Header {
	to := make(http.Header, len(from)+3)
	for name, values := range from {
		switch name {
		case "Connection", "Proxy-Connection", "Keep-Alive", "Transfer-Encoding", "Upgrade", "Te", "Trailer":
		default:
			to[name] = values
		}
	}
	for option := range options(from, "Connection") {
		delete(to, http.CanonicalHeaderKey(option))
	}
	return to
}

// options yields the elements of a list field, in lower case and without
// parameters.
func options(h http.Header, name string) func(func(string) bool) {
	return func(yield func(string) bool) {
		for _, list := range h[name] {
			for option := range strings.SplitSeq(list, ",") {
				option, _, _ = strings.Cut(option, ";")
				option = strings.ToLower(strings.TrimSpace(option))
				if option != "" && !yield(option) {
					return
				}
			}
		}
	}
}

func hasOption(h http.Header, name, option string) bool {
	for o := range options(h, name) {
		if o == option {
			return true
		}
	}
	return false
}

// target preserves the path as written, since url.URL would escape some characters.
func target(in *http.Request, address string) *url.URL {
	if path := in.RequestURI; path == "*" || (strings.HasPrefix(path, "/") && !strings.HasPrefix(path, "//")) {
		return &url.URL{Scheme: "http", Host: address, Opaque: path}
	}
	u := in.URL
	return &url.URL{
		Scheme: "http", Host: address, Path: u.Path, RawPath: u.RawPath, RawQuery: u.RawQuery,
		ForceQuery: u.ForceQuery,
	}
}
