package http1

import (
	"iter"
	"net/http"
	"net/netip"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// request is a client's request, as far as it has been read. It implements
// [exchange.Message], which is how routers and policies see it.
type request struct {
	head
	in       *buffer // from the client; later requests may follow this one
	scanned  int     // bytes of in already scanned for the end of the headers
	taken    int     // bytes of in that belong to the request
	waited   bool    // the rest of a short body was waited for
	complete bool    // the whole body has been buffered, so it can be resent
	coding   chunked // parses a chunked body

	// ahead is the body so far, with its framing, if more was read for the router.
	ahead    []byte
	aheadErr *protocolError

	fieldSeq iter.Seq2[[]byte, []byte]
}

// body returns the part of the body that is sent with the headers.
func (r *request) body() []byte {
	if r.ahead != nil {
		return r.ahead
	}
	return r.in.bytes()[len(r.raw):r.taken]
}

// Method implements [exchange.Request].
func (r *request) Method() []byte { return r.method }
func (r *request) Host() []byte   { return r.host }

func (r *request) Path() []byte { return r.target }

func (r *request) Field(name string) []byte { return r.joined(name) }

// Protocol implements [exchange.Message].
func (r *request) Protocol() exchange.Protocol { return exchange.HTTP1 }

// Fields implements [exchange.Message].
func (r *request) Fields() iter.Seq2[[]byte, []byte] {
	if r.fieldSeq == nil {
		r.fieldSeq = r.eachField // It outlives the request, which saves an allocation.
	}
	return r.fieldSeq
}

func (r *request) eachField(yield func(name, value []byte) bool) {
	for i := range r.fields {
		f := &r.fields[i]
		if !f.drop && f.kind != hostField && f.kind != encodingField &&
			!yield(r.raw[f.start:f.nameEnd], r.raw[f.value:f.valueEnd]) {
			return
		}
	}
}

// idempotent reports whether the method is idempotent (RFC 9110, 9.2.2).
func (r *request) idempotent() bool {
	switch string(r.method) {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		return true
	}
	return false
}

// forwardsUpgrade reports whether the request has an upgrade to forward. Upgrades
// to h2c are not forwarded, because the proxy could not see their requests.
func (r *request) forwardsUpgrade() bool {
	return r.wantsUpgrade && len(r.upgrade) > 0 && r.minor == 1 && !hasOption(r.upgrade, []byte("h2c")) &&
		r.complete && r.ahead == nil
}

// hash sets the query's hash from the route's header or cookie.
func (r *request) hash(q *balance.Query, port *balance.Port) {
	name, cookie := port.HashKey()
	var value []byte
	switch {
	case q.Sticky:
	case name != "":
		value = q.Request.Field(name)
	case cookie != "":
		value = r.cookie(cookie)
	}
	if value != nil {
		q.Hash = balance.Hash(value)
		q.Hashed = true
	}
}

// startMirrors passes on the part of the body that came with the headers.
func (r *request) startMirrors(p *exchange.Plan) {
	body := r.body()
	switch {
	case p.Status == http.StatusRequestEntityTooLarge, r.aheadErr != nil:
		p.EndMirrors(false)
	case r.chunked:
		again := chunked{mirror: p}
		again.feed(body) // It has been checked.
		r.coding.mirror = p
	default:
		p.Mirror(body)
	}
	if r.complete {
		p.EndMirrors(true)
	}
}

// encode returns the request for the backend: the headers without
// hop-by-hop fields, the X-Forwarded headers, and the available body.
func (r *request) encode(client *exchange.Client, toHTTP2 bool) *buffer {
	body := r.body()
	out := takeBuffer(len(r.raw) + len(body) + 256)
	// Forward the request line unchanged: servers may treat HTTP/1.0 and
	// absolute targets differently.
	if &r.target[0] != &starTarget[0] {
		out = out.add(r.raw[r.line:r.lineEnd])
	} else {
		out = out.add(r.method).addString(" * HTTP/1.1\r\n")
	}

	if r.authority != nil {
		out = out.addString("Host: ").add(r.authority).addString("\r\n")
	}

	proto := false
	forwards := client.Server == nil
	out = r.addFields(out, func(f *field) bool {
		proto = proto || (f.kind == forwardedProto && !f.drop)
		return f.drop || (f.kind == forwardedFor && forwards) || (f.kind == hostField && r.authority != nil)
	})
	if forwards {
		out = r.addForwarded(out, client.Address.Addr(), proto)
	}
	return r.addConnection(out, toHTTP2).addString("\r\n").add(body)
}

// encodeRouted is encode with the plan's rewrites and edits. The target is
// always in origin form, so that the backend acts on the host that was routed.
func (r *request) encodeRouted(p *exchange.Plan, forwarded exchange.Request) *buffer {
	body := r.body()
	out := takeBuffer(len(r.raw) + len(body) + 256)
	out = out.add(r.method).addString(" ").add(forwarded.Path()).add(r.raw[r.lineEnd-len(" HTTP/1.1\r\n") : r.lineEnd])
	if host := forwarded.Host(); len(host) > 0 || r.hosts > 0 {
		out = out.addString("Host: ").add(host).addString("\r\n")
	}
	out = r.addFields(out, func(f *field) bool {
		return f.drop || f.kind == hostField || p.DropsBytes(r.raw[f.start:f.nameEnd])
	})
	out = addEdits(out, p.Request)
	return r.addConnection(out, p.App == lb.AppHTTP2).addString("\r\n").add(body)
}

// addConnection adds the request's headers for the hop to the backend.
func (r *request) addConnection(out *buffer, toHTTP2 bool) *buffer {
	switch {
	case toHTTP2:
		if hasOption(r.joined("te"), []byte("trailers")) {
			out = out.addString("TE: trailers\r\n") // gRPC servers require it.
		}
	case r.forwardsUpgrade():
		out = out.addString("Connection: Upgrade\r\nUpgrade: ").add(r.upgrade).addString("\r\n")
	case r.minor == 0 && r.keepAlive:
		out = out.addString("Connection: keep-alive\r\n")
	}
	return out
}

// addForwarded adds X-Forwarded-For, and X-Forwarded-Proto unless the request
// has it.
func (r *request) addForwarded(out *buffer, client netip.Addr, proto bool) *buffer {
	out = out.addString("X-Forwarded-For: ")
	if r.forwarded {
		for i := range r.fields {
			if f := &r.fields[i]; f.kind == forwardedFor && !f.drop && f.value < f.valueEnd {
				out = out.add(r.raw[f.value:f.valueEnd]).addString(", ")
			}
		}
	}

	var address [64]byte
	out = out.add(client.AppendTo(address[:0])).addString("\r\n")
	if !proto {
		out = out.addString("X-Forwarded-Proto: http\r\n")
	}
	return out
}
