package http1

import (
	"errors"
	"net/http"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/bridge"
)

var bodyTooLarge = &protocolError{http.StatusRequestEntityTooLarge, exchange.BodyTooLarge}

const (
	noWebSocket       = "WebSocket to HTTP/2"
	noWebSocketAdvice = "the appProtocol of the service's port specifies HTTP/2 backends, but this WebSocket " +
		"requires HTTP/1; if they support both, set appProtocol: http, or use one port for each\n"
)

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
		p.Status = err.status
		p.Reason = err.text // The body cannot be forwarded.
	}

	if x.req.chunked && p.Status == 0 && p.ScreensTrailers() {
		// The trailers may have come with the headers, before there was a plan.
		x.req.coding.screen = p
		if x.req.coding.done() && !validTrailer(x.req.coding.trailer, p) {
			p.Status = badTrailer.status
			p.Reason = badTrailer.text
			p.EndMirrors(false)
		}
	}

	x.record.Port = p.Admit(c.client, max(x.req.length, x.req.coding.data))
	x.record.Route = p.Route
	x.query, x.toHTTP2 = p.Query(c.client, &x.req), p.Speaks(lb.AppHTTP2)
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
	case x.req.aheadErr == aheadLost:
		x.record.Local = aheadLost.text
		x.c.abort()
	case p != nil && p.Status != 0:
		x.c.closing = x.c.closing || p.Close
		x.respond(p.Status, p.Reason, p.LocalBody())
	case x.toHTTP2 && x.req.wantsUpgrade && hasOption(x.req.upgrade, []byte("websocket")):
		if p != nil { // Its client may be outside the cluster.
			x.fail(http.StatusNotImplemented, noWebSocket)
		} else {
			x.respond(http.StatusNotImplemented, noWebSocket, []byte(noWebSocketAdvice))
		}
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
// stream, which package bridge presents as an HTTP/1 connection.
func (x *transfer) acquire(e *balance.Endpoint, fresh bool, until time.Time) (*upstream, error) {
	c := x.c
	d := dialer{ctx: c.ctx, env: c.env, client: c.client, tls: x.plan.BackendTLS()}
	if !x.toHTTP2 {
		return d.acquire(e, c.client.Pin(), fresh, until)
	}

	ctx, cancel := d.within(until)
	defer cancel()
	stream, err := bridge.Open(ctx, c.env, c.client, e, d.tls, x.query.Request)
	if errors.Is(err, bridge.ErrOverflow) {
		return nil, exchange.ErrOverflow
	} else if err != nil {
		return nil, err
	}

	u := &upstream{link: newLink(stream)}
	u.step = u.readable
	return u, nil
}

// backOff waits before an attempt as long as a retry rule or a gRPC server asks.
func (x *transfer) backOff() {
	if wait := max(x.redial.Backoff(), x.pushback); wait > 0 {
		x.pushback = 0
		timer := time.NewTimer(wait)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-x.c.ctx.Done():
		}
	}
}
