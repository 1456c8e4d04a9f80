package http1

import (
	"cmp"
	"iter"
	"sync"
	"time"

	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

// transfer is a request and its response. Transfers and their buffers are pooled.
type transfer struct {
	c        *conn
	in       *buffer // from the client
	out      *buffer // to a backend, then to the client
	answer   *buffer // from a backend
	seen     int     // bytes of in already scanned for the end of the headers
	waited   bool    // the rest of a short body was waited for
	req, ans head

	whole  bool // out has the whole request body, so it can be resent
	taken  int  // bytes of in that belong to the request
	coding chunked
	up     *upload

	replayed  int    // body bytes that earlier attempts appended to out
	pipelined []byte // bytes that those attempts read beyond the body
	continued bool   // the client has been sent 100 Continue

	down    chunked // parses the response body
	left    int64
	toEnd   bool
	strip   bool
	surplus bool
	// keepFor is ans.idle, parsed while the head's buffer is still valid.
	keepFor time.Duration

	tunnelled int64 // bytes from the client after a switch of protocols

	plan   *exchange.Plan // nil without a router
	spare  *exchange.Plan // kept for later requests, like fields
	fields iter.Seq2[[]byte, []byte]
	// afterSend, if set, is called in place of starting the upload.
	afterSend func()

	limit        time.Time     // of the request as a whole
	attemptLimit time.Time     // of this attempt, including the response body
	try          time.Duration // how long an attempt may wait for the response
	refusals     int           // attempts that an HTTP/2 backend has not processed
	quiet        time.Duration // idle timeout; 0 means none
	query        balance.Query
	tried        [4]*balance.Endpoint
	next         *balance.Endpoint // picked already
	again        int               // retries taken from the port's budget
	redial       exchange.Redial
	failed       *failure
	record       exchange.Record
}

var transfers = sync.Pool{New: func() any { return new(transfer) }}

func (c *conn) begin() *transfer {
	x := transfers.Get().(*transfer)
	x.c, x.in = c, takeBuffer(smallBuffer)
	return x
}

// clear resets x for the connection's next request, keeping its buffered input.
func (x *transfer) clear() {
	x.out.release()
	x.answer.release()
	x.req.reset(nil)
	x.ans.reset(nil)
	if x.plan != nil {
		x.plan.Reset()
	}
	req, ans := x.req, x.ans
	*x = transfer{c: x.c, in: x.in, req: req, ans: ans, spare: x.spare, fields: x.fields}
}

func (x *transfer) release() {
	x.clear()
	x.in.release()
	x.in, x.c = nil, nil
	transfers.Put(x)
}

// exchange serves a request whose headers have been parsed.
func (c *conn) exchange() {
	x := c.x
	x.fill()
	c.env.Observer.Begin(x.record.Port, exchange.HTTP1)
	if !x.respondLocally() {
		x.hash()
		x.pin()
		x.writeRequest()
		x.record.Port.Arrived()
		x.run()
	}
	x.end()
}

// fill initializes the record and the query from the request's headers.
func (x *transfer) fill() {
	r, h := &x.record, &x.req
	r.Protocol, r.Client, r.GRPC = exchange.HTTP1, x.c.client, -1
	r.Method, r.Path, r.Host, r.TraceParent = h.method, h.target, h.host, h.trace
	if x.c.client.Router != nil {
		x.route()
	} else {
		r.Port = x.c.client.PortOf(x)
		x.query = x.c.client.Query(x)
	}
	x.query.Tried = x.tried[:0]
}

// Method implements [exchange.Request].
func (x *transfer) Method() []byte { return x.req.method }
func (x *transfer) Host() []byte   { return x.req.host }
func (x *transfer) Path() []byte   { return x.req.target }

func (x *transfer) Field(name string) []byte { return x.req.joined(name) }

// hash sets the query's hash from the route's header or cookie.
func (x *transfer) hash() {
	name, cookie := x.record.Port.HashKey()
	var value []byte
	switch {
	case x.query.Sticky:
	case name != "":
		value = x.query.Request.Field(name)
	case cookie != "":
		value = x.req.cookie(cookie)
	}
	if value != nil {
		x.query.Hash, x.query.Hashed = balance.Hash(value), true
	}
}

// run sends the request to a backend, retries where allowed, and forwards the
// response.
func (x *transfer) run() {
	c, port := x.c, x.record.Port
	options := &port.Route().Options
	timeouts := x.plan.Timeouts(options)
	x.limit = after(x.record.Began, timeouts.Request)
	x.try, x.quiet = cmp.Or(timeouts.Idle, timeouts.Try), cmp.Or(timeouts.Idle, options.IdleTimeout)
	fresh := false
	for tries := 0; ; tries++ {
		if p := x.rewind(); p != nil {
			x.local(p.status, p.text)
			return
		}
		x.backOff()
		if timeouts.Attempt > 0 {
			x.attemptLimit = time.Now().Add(timeouts.Attempt)
		}
		e := x.next
		x.next = nil
		if e == nil {
			var err error
			if e, err = x.redial.Pick(port, &x.query); err != nil {
				if err == balance.ErrForbidden {
					x.failed = forbidden
				}
				x.giveUp()
				return
			}
		}
		x.record.Endpoint = e
		x.record.Retries = tries
		e.Begin()
		u, err := x.acquire(e, fresh, x.waitLimit(x.try))
		if err != nil {
			if !x.connectAgainOrAnswer(e, err) {
				return
			}
			continue
		}
		c.use(u)
		x.armTry(x.try)
		if x.safe() && !exchange.NodeDown(e) {
			c.asked.Store(e)
		}
		if err = u.ask(x, x.out.bytes()); err == nil {
			err = x.passInforming(u)
		}
		c.asked.Store(nil)
		if err == nil {
			if x.dropForBetter(e, u) {
				continue
			}
			e.End(x.pass(e, u))
			return
		}
		again, stale := x.askAgainOrAnswer(e, u, err)
		if !again {
			return
		}
		// If one pooled connection was stale, the others may be too.
		fresh = fresh || stale
	}
}

// giveUp responds with the last failure when no backend is left.
func (x *transfer) giveUp() {
	f := x.failed
	if f == nil {
		f = noBackend
	}
	x.local(f.status, f.text)
}

// deadline is when the request or its current attempt times out, or zero.
func (x *transfer) deadline() time.Time { return sooner(x.limit, x.attemptLimit) }

// passed reports whether a deadline, which may be zero, has passed.
func passed(deadline time.Time) bool { return !deadline.IsZero() && !time.Now().Before(deadline) }

// longestWait limits the wait for a backend that is at its connection limit.
const longestWait = 5 * time.Minute

func (x *transfer) waitLimit(try time.Duration) time.Time {
	if try <= 0 {
		try = longestWait
	}
	return sooner(x.deadline(), time.Now().Add(try))
}

// armTry sets the deadline for the response. While the request body is still
// being sent, the idle timeout applies instead of try.
func (x *transfer) armTry(try time.Duration) {
	if !x.whole {
		x.armBody(boundBoth)
		return
	}
	at := x.deadline()
	if try > 0 {
		at = sooner(at, time.Now().Add(try))
	}
	x.c.arm(at, boundTry)
}

// end records the request and prepares for the next.
func (x *transfer) end() {
	c := x.c
	rest := x.stopUpload()
	x.plan.EndMirrors(false)
	x.countIn()
	c.observe(&x.record)
	x.in.r += x.taken
	if len(rest) > 0 {
		x.in = x.in.add(rest)
	}
	x.clear()
	switch {
	case c.closing:
	case x.in.len() == 0:
		x.in.r, x.in.w = 0, 0
	default:
		c.fresh = true
		x.record.Began = time.Now()
		if x.in.r > 0 {
			x.in.w = copy(x.in.b, x.in.bytes())
			x.in.r = 0
		}
	}
}
