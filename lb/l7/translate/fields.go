package translate

import (
	"context"
	"net/http"
	"net/url"
	"strings"

	"causeway/lb/l7/balance"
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
				if option = strings.ToLower(strings.TrimSpace(option)); option != "" && !yield(option) {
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

// request builds the request for a backend.
func (c *call) request(ctx context.Context, e *balance.Endpoint) *http.Request {
	in := c.r
	header := endToEnd(in.Header)
	if _, ok := header["User-Agent"]; !ok {
		header["User-Agent"] = nil // The transport would add its own.
	}
	if hasOption(in.Header, "Te", "trailers") {
		header["Te"] = []string{"trailers"}
		if !c.http2 {
			header["Connection"] = []string{"TE"} // RFC 9110, 10.1.4
		}
	}
	from := c.client.Address.Addr().Unmap().String()
	if before := in.Header["X-Forwarded-For"]; len(before) > 0 {
		from = strings.Join(before, ", ") + ", " + from
	}
	header["X-Forwarded-For"] = []string{from}
	if _, ok := header["X-Forwarded-Proto"]; !ok {
		header["X-Forwarded-Proto"] = []string{"http"}
	}
	host := in.Host
	if host == "" && c.client.Frontend.IsValid() {
		host = c.client.Frontend.String() // HTTP/1.0 may omit Host. Use the address that the client dialed.
	}
	out := &http.Request{
		Method: in.Method, URL: target(in, e.Address().String()), Host: host, Header: header,
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, ContentLength: in.ContentLength,
	}
	if c.body != nil {
		out.Body, out.Trailer = c.body.open(ctx)
		if len(out.Trailer) > 0 && !c.http2 {
			out.ContentLength = -1 // HTTP/1 has trailers only after chunks.
		}
	}
	return out
}

// target preserves the path as written, since url.URL would escape some characters.
func target(in *http.Request, address string) *url.URL {
	if path := in.RequestURI; path == "*" || strings.HasPrefix(path, "/") && !strings.HasPrefix(path, "//") {
		return &url.URL{Scheme: "http", Host: address, Opaque: path}
	}
	u := in.URL
	return &url.URL{
		Scheme: "http", Host: address, Path: u.Path, RawPath: u.RawPath, RawQuery: u.RawQuery, ForceQuery: u.ForceQuery,
	}
}

// setResponseHeaders sets the client's response headers.
func (c *call) setResponseHeaders(resp *http.Response) {
	to := c.w.Header()
	for name, values := range endToEnd(resp.Header) {
		to[name] = values
	}
	if _, ok := to["Content-Type"]; !ok {
		to["Content-Type"] = nil // net/http would guess one.
	}
	for name := range resp.Trailer {
		to.Add("Trailer", name)
		if c.r.ProtoMajor == 1 {
			delete(to, "Content-Length")
		}
	}
	if shouldClose(c.env, c.client) || c.r.ProtoMajor == 1 && !c.body.ended() {
		to.Set("Connection", "close")
	}
}
