package http2

import (
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/http1"
	"causeway/lb/routing"
)

// request holds the headers and trailers of a client's request. It implements
// [exchange.Message], which is how routers and policies see it.
type request struct {
	fields     []hpack.HeaderField
	trailers   []hpack.HeaderField
	headerSize int  // of the fields as received, in bytes
	oneHost    bool // the backend gets no Host header that differs from :authority

	// Set by parse.
	grpc      bool
	private   bool          // it needs a backend connection that no other client uses
	hasProto  bool          // it has X-Forwarded-Proto
	forwarded int           // index of the last X-Forwarded-For in fields, or -1
	length    int64         // Content-Length, or -1
	timeout   time.Duration // grpc-timeout, or 0

	method, path, scheme, authority, host, trace string
}

// parse reads a request's fields, and reports whether they are well-formed (RFC
// 9113, 8.3.1).
func (r *request) parse() bool {
	r.length = -1
	r.forwarded = -1
	r.hasProto = false
	pseudo := 0
	for i := range r.fields {
		f := &r.fields[i]
		if f.Name != "" && f.Name[0] == ':' {
			// Pseudo-headers must precede all other fields.
			if pseudo != i || !validValue(f.Value) {
				return false
			}
			pseudo++
			var to *string
			switch f.Name {
			case ":method":
				to = &r.method
			case ":path":
				to = &r.path
			case ":scheme":
				to = &r.scheme
			case ":authority":
				to = &r.authority
			default:
				return false
			}

			// Each may appear only once.
			if *to != "" {
				return false
			}
			*to = f.Value
			continue
		}
		if !validField(f) {
			return false
		}
		switch f.Name {
		case "content-length":
			n, err := strconv.ParseUint(f.Value, 10, 62)
			if err != nil || f.Value[0] == '+' || (r.length >= 0 && r.length != int64(n)) {
				return false
			}
			r.length = int64(n)
		case "authorization", "proxy-authorization":
			r.private = r.private || exchange.BindsConnection(strings.TrimLeft(f.Value, " \t"))
		case "content-type":
			r.grpc = isGRPC(f.Value)
		case "grpc-timeout":
			r.timeout = parseTimeout(f.Value)
		case "host":
			if r.authority == "" {
				r.host = f.Value
			}
		case "traceparent":
			r.trace = f.Value
		case "x-forwarded-for":
			r.forwarded = i
		case "x-forwarded-proto":
			r.hasProto = true
		}
	}
	if r.method == "CONNECT" {
		return r.path == "" && r.scheme == "" && r.authority != ""
	}
	return r.method != "" && r.scheme != "" && r.path != "" &&
		(r.path[0] == '/' || (r.path == "*" && r.method == "OPTIONS"))
}

// routable reports whether the request means the same to the router and to an
// HTTP/1 backend. HTTP/2 would allow a space in the path, for example.
func (r *request) routable() bool { return http1.ValidRequestLine(r.Method(), r.Path(), r.Host()) }

func (r *request) idempotent() bool {
	switch r.method {
	case "GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE":
		return true
	}
	return false
}

// Method implements [exchange.Request].
func (r *request) Method() []byte { return bytesOf(r.method) }
func (r *request) Path() []byte   { return bytesOf(r.path) }

func (r *request) Host() []byte {
	if r.authority == "" {
		return bytesOf(r.host)
	}
	return bytesOf(r.authority)
}

func (r *request) Field(name string) (value []byte) {
	if r.oneHost && name == "host" {
		return r.Host()
	}
	for i := range r.fields {
		if f := &r.fields[i]; f.Name == name {
			// An HTTP/1 backend would not see the whitespace around a value.
			value = routing.JoinField(name, value, bytesOf(strings.Trim(f.Value, " \t")))
		}
	}
	return value
}

// Fields implements [exchange.Message].
func (r *request) Fields() iter.Seq2[[]byte, []byte] {
	return func(yield func(name, value []byte) bool) {
		for i := range r.fields {
			f := &r.fields[i]
			if f.Name[0] != ':' && f.Name != "host" && f.Name != "te" && !yield(bytesOf(f.Name), bytesOf(f.Value)) {
				return
			}
		}
	}
}

// Protocol implements [exchange.Message].
func (r *request) Protocol() exchange.Protocol {
	if r.grpc {
		return exchange.GRPC
	}
	return exchange.HTTP2
}

// hash sets the query's hash from the route's header or cookie.
func (r *request) hash(q *balance.Query, port *balance.Port) {
	header, cookie := port.HashKey()
	if (header == "" && cookie == "") || q.Sticky {
		return
	}

	if header != "" {
		if v := q.Request.Field(header); v != nil {
			q.Hash = balance.Hash(v)
			q.Hashed = true
		}
		return
	}

	for i := range r.fields {
		if f := &r.fields[i]; f.Name == "cookie" {
			if v, ok := cookieValue(f.Value, cookie); ok {
				q.Hash = balance.Hash(bytesOf(v))
				q.Hashed = true
				return
			}
		}
	}
}

// addForwarded adds the X-Forwarded headers.
func (r *request) addForwarded(client string) {
	if i := r.forwarded; i >= 0 {
		r.fields[i].Value += ", " + client
	} else {
		r.fields = append(r.fields, hpack.HeaderField{Name: "x-forwarded-for", Value: client})
	}
	if !r.hasProto {
		r.fields = append(r.fields, hpack.HeaderField{Name: "x-forwarded-proto", Value: "http"})
	}
}

// rewrite applies the plan to the request's headers.
func (r *request) rewrite(p *exchange.Plan) {
	host := r.authority
	path := r.path
	switch {
	case len(p.Host) > 0:
		host = string(p.Host)
	case host == "":
		host = r.host
	}
	if len(p.Path) > 0 {
		path = string(p.Path)
	}

	// Some servers reject a scheme that is not their connection's.
	scheme := "http"
	if p.TLS != nil {
		scheme = "https"
	}

	pseudo := []hpack.HeaderField{
		{Name: ":method", Value: r.method}, {Name: ":scheme", Value: scheme}, {Name: ":path", Value: path},
		{Name: ":authority", Value: host},
	}
	if host == "" {
		pseudo = pseudo[:3]
	}

	n := 0
	for n < len(r.fields) && r.fields[n].Name[0] == ':' {
		n++
	}

	// A Host header could name another host than the one that was routed.
	r.fields = slices.DeleteFunc(slices.Replace(r.fields, 0, n, pseudo...), func(f hpack.HeaderField) bool {
		return f.Name == "host" || (f.Name[0] != ':' && p.Drops(f.Name))
	})
	r.fields = appendEdits(r.fields, p.Request)
	p.Edited()
	r.screenTrailers(p) // They may have arrived while the plan was incomplete.
}

// screenTrailers removes the request's trailers that the plan does not forward.
func (r *request) screenTrailers(p *exchange.Plan) {
	if p.ScreensTrailers() {
		r.trailers = slices.DeleteFunc(r.trailers, func(f hpack.HeaderField) bool {
			return p.Drops(f.Name)
		})
		if len(r.trailers) == 0 {
			r.trailers = nil
		}
	}
}
