package http1

import (
	"errors"
	"net/http"
	"time"

	"causeway/lb"
	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/translate"
)

var bodyTooLarge = &protocolError{http.StatusRequestEntityTooLarge, exchange.BodyTooLarge}

// route asks the router what to do with the request.
func (x *transfer) route() {
	c := x.c
	if x.spare == nil {
		x.spare = new(exchange.Plan)
	}
	p := x.spare
	x.plan = p
	c.client.Router.Route(&x.req, p)
	if p.Await != nil {
		p.Complete(c.ctx, awaited{&x.req, x})
	}
	if err := x.req.aheadErr; err != nil && p.Status == 0 {
		p.Status, p.Reason = err.status, err.text // The body cannot be forwarded.
	}
	if x.req.chunked && p.Status == 0 && p.ScreensTrailers() {
		// The trailers may have come with the headers, before there was a plan.
		if x.req.coding.screen = p; x.req.coding.done() && !validTrailer(x.req.coding.trailer, p) {
			p.Status, p.Reason = badTrailer.status, badTrailer.text
			p.EndMirrors(false)
		}
	}
	x.record.Port, x.record.Route = p.Admit(c.client, max(x.req.length, x.req.coding.data)), p.Route
	x.query = p.Query(c.client, &x.req)
	if len(p.Mirrors) > 0 {
		x.req.startMirrors(p)
	}
}

// endPlan releases what the router holds for a request that a panic has ended.
func (c *conn) endPlan() {
	if c.x != nil && c.x.plan != nil {
		c.x.plan.Reset()
	}
}

// respondLocally sends the response of a request that goes to no backend, and
// reports whether it was one.
func (x *transfer) respondLocally() bool {
	switch p := x.plan; {
	case p == nil:
		return false
	case x.req.aheadErr == aheadLost:
		x.record.Local = aheadLost.text
		x.c.abort()
	case p.Status != 0:
		x.c.closing = x.c.closing || p.Close
		x.respond(p.Status, p.Reason, p.LocalBody())
	case p.App == lb.AppHTTP2 && x.req.wantsUpgrade && hasOption(x.req.upgrade, []byte("websocket")):
		x.fail(http.StatusNotImplemented, "WebSocket to HTTP/2")
	default:
		return false
	}
	return true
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
