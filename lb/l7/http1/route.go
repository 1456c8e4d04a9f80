package http1

import (
	"errors"
	"iter"
	"net/http"
	"time"

	"causeway/lb"
	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/translate"
)

var bodyTooLarge = &problem{http.StatusRequestEntityTooLarge, exchange.BodyTooLarge}

// Protocol implements [exchange.Message].
func (x *transfer) Protocol() exchange.Protocol { return exchange.HTTP1 }

// Fields implements [exchange.Message].
func (x *transfer) Fields() iter.Seq2[[]byte, []byte] {
	if x.fields == nil {
		x.fields = x.eachField // It outlives the request, which saves an allocation.
	}
	return x.fields
}

func (x *transfer) eachField(yield func(name, value []byte) bool) {
	h := &x.req
	for i := range h.fields {
		f := &h.fields[i]
		if !f.drop && f.kind != hostField && f.kind != encodingField &&
			!yield(h.raw[f.start:f.nameEnd], h.raw[f.value:f.valueEnd]) {
			return
		}
	}
}

// route asks the router what to do with the request.
func (x *transfer) route() {
	c := x.c
	if x.spare == nil {
		x.spare = new(exchange.Plan)
	}
	p := x.spare
	x.plan = p
	c.client.Router.Route(x, p)
	p.Complete(c.ctx, x)
	if x.req.chunked && p.Status == 0 && p.ScreensTrailers() {
		// The trailers may have come with the headers, before there was a plan.
		if x.coding.screen = p; x.coding.done() && !validTrailer(x.coding.trailer, p) {
			p.Status, p.Reason = badTrailer.status, badTrailer.text
			p.EndMirrors(false)
		}
	}
	x.record.Port, x.record.Route = p.Admit(c.client, max(x.req.length, x.coding.data)), p.Route
	x.query = p.Query(c.client, x)
	if len(p.Mirrors) > 0 {
		x.startMirrors()
	}
}

// startMirrors passes on the part of the body that came with the headers.
func (x *transfer) startMirrors() {
	p, body := x.plan, x.in.bytes()[len(x.req.raw):x.taken]
	switch {
	case p.Status == http.StatusRequestEntityTooLarge:
		p.EndMirrors(false)
	case x.req.chunked:
		again := chunked{mirror: p}
		again.feed(body) // It has been checked.
		x.coding.mirror = p
	default:
		p.Mirror(body)
	}
	if x.whole {
		p.EndMirrors(true)
	}
}

// respondLocally sends the response of a request that goes to no backend, and
// reports whether it was one.
func (x *transfer) respondLocally() bool {
	switch p := x.plan; {
	case p == nil:
		return false
	case p.Status != 0:
		x.respond(p.Status, p.Reason, p.LocalBody())
	case p.App == lb.AppHTTP2 && x.req.upgradeAsked && hasOption(x.req.upgrade, []byte("websocket")):
		x.local(http.StatusNotImplemented, "WebSocket to HTTP/2")
	default:
		return false
	}
	return true
}

// writeRouted is writeRequest with the plan's rewrites and edits. The target is
// always in origin form, so that the backend acts on the host that was routed.
func (x *transfer) writeRouted() {
	h, p := &x.req, x.plan
	forwarded := x.query.Request
	body := x.in.bytes()[len(h.raw):x.taken]
	out := takeBuffer(len(h.raw) + len(body) + 256)
	out = out.add(h.method).addString(" ").add(forwarded.Path()).add(h.raw[h.lineEnd-len(" HTTP/1.1\r\n") : h.lineEnd])
	if host := forwarded.Host(); len(host) > 0 || h.hosts > 0 {
		out = out.addString("Host: ").add(host).addString("\r\n")
	}
	out = h.addFields(out, func(f *field) bool {
		return f.drop || f.kind == hostField || p.DropsBytes(h.raw[f.start:f.nameEnd])
	})
	out = addEdits(out, p.Request)
	if p.App == lb.AppHTTP2 && hasOption(h.find("te"), []byte("trailers")) {
		out = out.addString("TE: trailers\r\n") // gRPC servers require it.
	}
	x.out = x.addConnection(out).addString("\r\n").add(body)
}

// addEdits writes the headers that edits add.
func addEdits(out *buffer, edits []exchange.Edit) *buffer {
	for i := range edits {
		if e := &edits[i]; exchange.Adds(edits, i) {
			out = out.addString(e.Name)
			capitalize(out.b[out.w-len(e.Name) : out.w])
			out = out.addString(": ").addString(e.Value).addString("\r\n")
		}
	}
	return out
}

// capitalize gives a lower-case header name the form that some HTTP/1 software expects.
func capitalize(name []byte) {
	for i, c := range name {
		if c >= 'a' && c <= 'z' && (i == 0 || name[i-1] == '-') {
			name[i] -= 'a' - 'A'
		}
	}
}

// acquire returns a connection for one attempt. To an HTTP/2 backend that is a
// stream, which the translate engine presents as an HTTP/1 connection.
func (x *transfer) acquire(e *balance.Endpoint, fresh bool, until time.Time) (*upstream, error) {
	c := x.c
	d := dialer{ctx: c.ctx, env: c.env, client: c.client, tls: x.plan.BackendTLS()}
	if !x.plan.Speaks(lb.AppHTTP2) {
		return d.acquire(e, c.client.Pin(), fresh, until)
	}
	ctx, cancel := d.within(until)
	defer cancel()
	stream, err := translate.Open(ctx, c.env, c.client, e, x.plan.TLS, x.query.Request)
	if errors.Is(err, translate.ErrOverflow) {
		return nil, ErrOverflow
	} else if err != nil {
		return nil, err
	}
	u := &upstream{link: newLink(stream)}
	u.step = u.readable
	return u, nil
}

// backOff waits before an attempt that a retry rule has granted.
func (x *transfer) backOff() {
	if wait := x.redial.Backoff(); wait > 0 {
		timer := time.NewTimer(wait)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-x.c.ctx.Done():
		}
	}
}
