package http1

import (
	"cmp"
	"sync"
	"time"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// transfer is a request and its response. Transfers and their buffers are pooled.
type transfer struct {
	c    *conn
	req  request
	resp response
	out  *buffer // to a backend, then to the client

	up        *upload // nil unless the body is copied after the headers
	replayed  int     // body bytes that earlier attempts appended to out
	pipelined []byte  // bytes read beyond the body by those attempts, or for the router
	continued bool    // the client has been sent 100 Continue
	// afterSend, if set, is called in place of starting the upload.
	afterSend func()

	tunnelled int64 // bytes from the client after a switch of protocols

	delivery delivery

	toHTTP2 bool     // the backends speak HTTP/2
	probe   finProbe // only for such backends, or if probed is set
	probed  bool     // the client has sent a FIN during a slow connection attempt

	plan  *exchange.Plan // nil without a router
	spare *exchange.Plan // kept for later requests

	deadlines   deadlines
	refusals    int // attempts that an HTTP/2 backend has not processed
	query       balance.Query
	tried       [4]*balance.Endpoint
	next        *balance.Endpoint // picked already
	retries     int               // retries taken from the port's budget
	redial      exchange.Redial
	attempt     balance.Attempt
	outcome     balance.Outcome // by the response's headers
	pushback    time.Duration   // the delay that a gRPC server asked for before a retry
	lastFailure *failure
	record      exchange.Record
}

var transfers = sync.Pool{New: func() any { return new(transfer) }}

func (c *conn) begin() *transfer {
	x := transfers.Get().(*transfer)
	x.c, x.req.in = c, takeBuffer(smallBuffer)
	return x
}

// clear resets x for the connection's next request, keeping its buffered input.
func (x *transfer) clear() {
	x.out.release()
	x.resp.buf.release()
	x.req.reset(nil)
	x.resp.reset(nil)
	if x.plan != nil {
		x.plan.Reset()
	}

	c := x.c
	in := x.req.in
	req := x.req.head
	ans := x.resp.head
	fieldSeq := x.req.fieldSeq
	spare := x.spare
	*x = transfer{}
	x.c = c
	x.req.in = in
	x.req.head = req
	x.resp.head = ans
	x.req.fieldSeq = fieldSeq
	x.spare = spare
}

func (x *transfer) release() {
	x.clear()
	x.req.in.release()
	x.req.in = nil
	x.c = nil
	transfers.Put(x)
}

// exchange serves a request whose headers have been parsed.
func (c *conn) exchange() {
	x := c.x
	x.initRecord()
	c.env.Observer.Begin(x.record.Port, exchange.HTTP1)
	if !x.respondLocally() {
		x.req.hash(&x.query, x.record.Port)
		x.pin()
		x.writeRequest()
		x.record.Port.Arrived()
		x.run()
	}
	x.end()
}

// initRecord initializes the record and the query from the request's headers.
func (x *transfer) initRecord() {
	r := &x.record
	h := &x.req
	r.Protocol = exchange.HTTP1
	r.Client = x.c.client
	r.GRPC = -1
	r.Method = h.method
	r.Path = h.target
	r.Host = h.host
	r.TraceParent = h.trace
	if x.c.client.Router != nil {
		x.route()
	} else {
		r.Port = x.c.client.PortOf(&x.req)
		x.query, x.toHTTP2 = x.c.client.Query(&x.req), r.Port.Route().App == lb.AppHTTP2
	}
	x.query.Tried = x.tried[:0]
	x.query.Arrived = r.Began
}

// run sends the request to a backend, retries where allowed, and forwards the
// response.
func (x *transfer) run() {
	c := x.c
	port := x.record.Port
	options := &port.Route().Options
	timeouts := x.plan.Timeouts(options)
	x.deadlines.request = after(x.record.Began, timeouts.Request)
	x.deadlines.try = cmp.Or(timeouts.Idle, timeouts.Try)
	x.deadlines.idle = cmp.Or(timeouts.Idle, options.IdleTimeout)
	x.deadlines.header = timeouts.Header
	x.deadlines.limitResponse(timeouts.Response, x.req.complete)
	fresh := false
	for tries := 0; ; tries++ {
		if p := x.rewind(); p != nil {
			x.fail(p.status, p.text)
			return
		}
		x.backOff()
		if timeouts.Attempt > 0 {
			x.deadlines.attempt = time.Now().Add(timeouts.Attempt)
		}
		e := x.next
		x.next = nil
		if e == nil {
			var err error
			if e, err = x.redial.Pick(port, &x.query); err != nil {
				if err == balance.ErrForbidden {
					x.lastFailure = forbidden
				}
				x.giveUp()
				return
			}
		}
		x.record.Endpoint = e
		x.record.Retries = tries
		x.attempt.Start(e, &x.query)
		u, err := x.acquire(e, fresh, x.deadlines.forConnection())
		if err != nil {
			if !x.handleConnectError(e, err) {
				return
			}
			continue
		}
		if !u.reused && !x.toHTTP2 {
			x.attempt.Dialed()
		}

		// A dial or an earlier try has taken time, in which the client may have left.
		if (tries > 0 || !u.reused) && x.clientGaveUp() {
			u.close()
			x.attempt.End(balance.Neutral)
			x.record.Local = "client gone"
			c.abort()
			return
		}
		c.setUpstream(u)
		x.armTry()
		if x.retryable() && !exchange.NodeDown(e) {
			c.awaited.Store(e)
		}
		if err = u.roundTrip(x, x.out.bytes()); err == nil {
			err = x.forwardInterim(u)
		}
		c.awaited.Store(nil)
		if err == nil {
			j := x.judgeResponse(x.resp.grpcStatus(), false)
			x.outcome = j.Outcome
			if j.Outcome != balance.Success {
				x.attempt.Responded(j.Outcome, false)
			}
			if j.Retry != exchange.NoRetry && x.discardForRetry(e, u) {
				continue
			}
			x.attempt.End(x.forwardResponse(e, u))
			return
		}
		retry, stale := x.handleResponseError(e, u, err)
		if !retry {
			return
		}
		// If one pooled connection was stale, the others may be too.
		fresh = fresh || stale
	}
}

// giveUp responds with the last failure when no backend is left.
func (x *transfer) giveUp() {
	f := x.lastFailure
	if f == nil {
		f = noBackend
	}
	x.fail(f.status, f.text)
}

// armTry sets the deadline for the response. While the request body is still
// being sent, the idle timeout applies instead of try.
func (x *transfer) armTry() {
	if !x.req.complete {
		x.armBody(scopeBoth)
		return
	}
	x.c.arm(x.deadlines.forResponse(), scopeBackend)
}

// end records the request and prepares for the next.
func (x *transfer) end() {
	c := x.c
	rest := x.stopUpload()
	x.plan.EndMirrors(false)
	x.countIn()
	x.record.NoteWait(x.attempt.Wait())
	c.observe(&x.record)
	x.req.in.r += x.req.taken
	if len(rest) > 0 {
		x.req.in = x.req.in.add(rest)
	}

	x.clear()
	switch {
	case c.closing:
	case x.req.in.len() == 0:
		x.req.in.r = 0
		x.req.in.w = 0
	default:
		// The client has pipelined another request. Move it to the front of the buffer.
		c.unparsed = true
		x.record.Began = time.Now()
		if x.req.in.r > 0 {
			x.req.in.w = copy(x.req.in.b, x.req.in.bytes())
			x.req.in.r = 0
		}
	}
}
