package translate

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/routing"
	"causeway/lb"
	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

// call is a request and its response.
type call struct {
	env    *exchange.Env
	client *exchange.Client
	conn   *conn
	w      http.ResponseWriter
	r      *http.Request

	pin      *exchange.Pin // nil: it uses shared connections
	grpc     bool
	http2    bool        // the backends speak HTTP/2
	body     *replayBody // nil: there is none
	idle     *idleTimer
	record   exchange.Record
	query    balance.Query
	redial   exchange.Redial
	pushback time.Duration // the delay that a gRPC server asked for before a retry

	sent        atomic.Bool // this attempt's headers were sent
	retries     int         // retries taken from the budget
	refusals    int         // attempts that backends refused unprocessed
	truncated   bool        // the response cannot be completed
	interimMu   sync.Mutex  // guards writes to w before the final response
	interimDone bool        // no more 1xx responses may be sent
}

// Method implements [exchange.Request].
func (c *call) Method() []byte { return []byte(c.r.Method) }
func (c *call) Host() []byte   { return []byte(c.r.Host) }
func (c *call) Path() []byte   { return []byte(target(c.r, "").RequestURI()) }
func (c *call) Field(name string) (value []byte) {
	if name != "upgrade" && name != "te" && hasOption(c.r.Header, "Connection", name) {
		return nil // The backend does not get it.
	}
	for _, line := range c.r.Header.Values(name) {
		value = routing.JoinField(name, value, []byte(line))
	}
	return value
}

func (c *call) serve() {
	port := c.client.PortOf(c)
	c.query = c.client.Query(c)
	c.http2 = speaksHTTP2(port.Route().App, c.r)
	c.grpc = c.r.ProtoMajor == 2 && isGRPC(c.r.Header.Get("Content-Type"))
	c.record = exchange.Record{
		Protocol: exchange.HTTP1, Client: c.client, Port: port, Began: time.Now(), GRPC: -1,
		Method: []byte(c.r.Method), Path: c.Path(), Host: c.Host(), TraceParent: c.Field("traceparent"),
	}
	switch {
	case c.grpc:
		c.record.Protocol = exchange.GRPC
	case c.r.ProtoMajor == 2:
		c.record.Protocol = exchange.HTTP2
	default:
		_ = http.NewResponseController(c.w).EnableFullDuplex() // The response may start during the upload.
	}
	c.expectStatus()
	c.env.Observer.Begin(port, c.record.Protocol)
	defer c.end()
	if c.r.ContentLength != 0 {
		c.body = newReplayBody(c.r, c.env.Limits.Buffer)
		if c.r.ProtoMajor == 1 && c.r.ProtoMinor > 0 && hasOption(c.r.Header, "Expect", "100-continue") {
			c.body.sendContinue = c.sendContinue
		}
	}
	if f := c.rejection(); f != nil {
		c.fail(f)
		return
	}
	c.hash()
	c.pinClient()
	port.Arrived()
	ctx, cancel := context.WithCancelCause(c.clientContext())
	defer cancel(nil)
	c.idle = c.startIdleTimer(cancel)
	defer c.idle.stop()
	if c.body != nil {
		c.body.idle = c.idle
	}
	ctx, over := c.deadline(ctx)
	defer over()
	c.run(ctx)
}

// clientContext ends when the client no longer wants the response.
func (c *call) clientContext() context.Context {
	if c.r.ProtoMajor == 1 {
		return c.conn.halfClose.ctx
	}
	return c.r.Context()
}

func (c *call) expectStatus() {
	if c.r.ProtoMajor == 1 {
		c.conn.expectStatus()
	}
}

// protocol returns the kind of backend connection that the call needs.
func (c *call) protocol() exchange.Protocol {
	switch {
	case !c.http2:
		return exchange.HTTP1
	case c.pin == nil && strings.HasPrefix(c.r.Header.Get("Content-Type"), "application/grpc"):
		return exchange.GRPC
	}
	return exchange.HTTP2
}

// speaksHTTP2 reports whether to use HTTP/2 to a port's backends.
func speaksHTTP2(app lb.AppProtocol, r *http.Request) bool {
	switch app {
	case lb.AppHTTP2:
		return true
	case lb.AppHTTP1:
		return false
	}
	return r.ProtoMajor == 2
}

func isGRPC(contentType string) bool {
	rest, ok := strings.CutPrefix(contentType, "application/grpc")
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// hash sets the query's hash from the route's header or cookie.
func (c *call) hash() {
	header, cookie := c.record.Port.HashKey()
	var value []byte
	if header != "" {
		value = c.Field(header)
	} else if cookie != "" {
		if found, err := c.r.Cookie(cookie); err == nil {
			value = []byte(found.Value)
		}
	}
	if len(value) > 0 {
		c.query.Hash, c.query.Hashed = balance.Hash(value), true
	}
}

// deadline bounds the request by the route's timeout and by gRPC's own.
func (c *call) deadline(ctx context.Context) (context.Context, context.CancelFunc) {
	limit := c.record.Port.Route().Options.Timeout
	if d := grpcTimeout(c.r.Header.Get("Grpc-Timeout")); c.grpc && d > 0 && (limit == 0 || d < limit) {
		limit = d
	}
	if limit == 0 {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, limit, timedOut)
}

// grpcTimeout parses up to 8 digits and a unit
// (https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md). 0 means no
// timeout.
func grpcTimeout(s string) time.Duration {
	if len(s) < 2 || len(s) > 9 {
		return 0
	}
	unit := map[byte]time.Duration{
		'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': 1,
	}[s[len(s)-1]]
	n, err := strconv.ParseUint(s[:len(s)-1], 10, 32)
	if err != nil || unit == 0 || n > uint64(1<<62)/uint64(unit) {
		return 0
	}
	return max(time.Duration(n)*unit, 1)
}

// run sends the request to a backend, and retries on others where allowed.
func (c *call) run(ctx context.Context) {
	var failed *failure
	for {
		e, err := c.redial.Pick(c.record.Port, &c.query)
		if err == balance.ErrForbidden {
			failed = forbidden
		}
		if err != nil {
			c.fail(cmp.Or(failed, noBackend))
			return
		}
		c.record.Endpoint = e
		if failed = c.try(ctx, e); failed == nil {
			return
		}
		if !c.awaitPushback(ctx) {
			why, _ := c.classifyFailure(ctx, failed)
			c.fail(why)
			return
		}
		c.record.Retries++
	}
}

// try makes one attempt. It returns the failure if the request should be
// retried, and nil once the client has its response.
func (c *call) try(overall context.Context, e *balance.Endpoint) *failure {
	e.Begin()
	outcome := balance.Failure
	defer func() { e.End(outcome) }()
	ctx, cancel := context.WithCancelCause(overall)
	defer cancel(nil)
	stop := c.limitAttempt(e, cancel)
	resp, err := c.roundTrip(ctx, e)
	stop()
	if err == nil && ctx.Err() != nil { // It came too late.
		resp.Body.Close()
		err = ctx.Err()
	}
	if err != nil {
		why, notProcessed := c.classifyFailure(ctx, err)
		if outcome = balance.OutcomeOf(err); why == clientGone || why == bodyTimedOut ||
			why == overflow || why == refused {
			outcome = balance.Neutral
		}
		if errors.As(err, new(dialError)) {
			c.redial.Failed(e, err)
			if ctx.Err() != nil {
				// The backend's policy may drop this client's SYNs and serve others.
				outcome, notProcessed = balance.Neutral, true
			}
		}
		if overall.Err() == nil && c.mayRetry(why, notProcessed) {
			if why != refused {
				c.query.Tried = append(c.query.Tried, e)
			}
			return why
		}
		c.fail(why)
		return nil
	}
	defer resp.Body.Close()
	if unavailable(resp) {
		if c.shouldRetryResponse(overall, e, resp) {
			return refused
		}
	} else {
		outcome = balance.Success
	}
	if why := c.forwardResponse(ctx, resp); why == clientGone {
		outcome = balance.Neutral
	} else if why != nil {
		outcome = balance.Failure
	}
	return nil
}

// nodeCheckInterval is the interval between checks for a dead backend node.
const nodeCheckInterval = 100 * time.Millisecond

// limitAttempt cancels the attempt when it times out, or when the backend's node
// dies and the request is idempotent.
func (c *call) limitAttempt(e *balance.Endpoint, cancel context.CancelCauseFunc) (stop func()) {
	limit := c.record.Port.Route().Options.TryTimeout
	sure := c.idempotent() && !exchange.NodeDown(e)
	answered := make(chan struct{})
	go func() {
		ticker := time.NewTicker(nodeCheckInterval)
		defer ticker.Stop()
		var late <-chan time.Time
		if limit > 0 {
			late = time.After(limit)
		}
		for {
			select {
			case <-answered:
				return
			case <-late:
				if !c.body.ended() {
					late = time.After(limit) // The timeout starts at the end of the request.
					continue
				}
				cancel(timedOut)
			case <-ticker.C:
				if !sure || !exchange.NodeDown(e) {
					continue
				}
				cancel(nodeLost)
			}
			<-answered
			return
		}
	}()
	return func() { answered <- struct{}{} }
}

// roundTrip sends the request and waits for the response headers.
func (c *call) roundTrip(ctx context.Context, e *balance.Endpoint) (*http.Response, error) {
	pod := c.client.Who()
	backend, err := c.pool(e).take(ctx, c.env, e, pod, connKind{identity: pod.Identity, protocol: c.protocol()})
	if err != nil {
		return nil, err
	}
	c.sent.Store(false)
	trace := &httptrace.ClientTrace{WroteHeaders: func() { c.sent.Store(true) }, Got1xxResponse: c.forwardInterim}
	return backend.RoundTrip(c.request(ctx, e).WithContext(httptrace.WithClientTrace(ctx, trace)))
}

// forwardInterim forwards a 1xx response.
func (c *call) forwardInterim(status int, fields textproto.MIMEHeader) error {
	c.interimMu.Lock()
	defer c.interimMu.Unlock()
	// sendContinue sends the 100. HTTP/1.0 has no 1xx responses.
	if c.interimDone || status == http.StatusContinue || !c.r.ProtoAtLeast(1, 1) {
		return nil
	}
	to := c.w.Header()
	for name, values := range endToEnd(http.Header(fields)) {
		to[name] = values
	}
	c.w.WriteHeader(status)
	c.expectStatus()
	clear(to)
	return nil
}

// sendContinue sends 100 Continue. net/http would do so when the body is read,
// but that could interleave with forwardInterim's output.
func (c *call) sendContinue() {
	c.interimMu.Lock()
	defer c.interimMu.Unlock()
	if !c.interimDone {
		c.w.WriteHeader(http.StatusContinue)
		c.expectStatus()
	}
}

// stopInterim stops 1xx responses, so that the final headers can be written.
func (c *call) stopInterim() {
	c.interimMu.Lock()
	defer c.interimMu.Unlock()
	c.interimDone = true
}

// end records the request, and aborts a response that cannot be completed.
func (c *call) end() {
	c.record.Took = time.Since(c.record.Began)
	c.record.In = c.body.count()
	c.env.Observer.End(&c.record)
	switch http1 := c.r.ProtoMajor == 1; {
	case c.truncated:
		if http1 {
			c.conn.interrupt()
		}
		panic(http.ErrAbortHandler) // The partial response must not look complete.
	case http1 && !c.body.ended():
		c.conn.stopReading()
	}
}

// fail sends a proxy-generated response.
func (c *call) fail(f *failure) {
	c.stopInterim()
	c.record.Local = f.text
	if f == clientGone {
		c.truncated = true
		return
	}
	h := c.w.Header()
	if shouldClose(c.env, c.client) || c.r.ProtoMajor == 1 && !c.body.ended() {
		h.Set("Connection", "close")
	}
	if c.grpc {
		c.record.Status, c.record.GRPC = http.StatusOK, f.grpc
		h.Set("Content-Type", "application/grpc")
		h.Set("Grpc-Status", strconv.Itoa(f.grpc))
		h.Set("Grpc-Message", f.Error())
		c.w.WriteHeader(http.StatusOK)
		return
	}
	c.record.Status = f.status
	h.Set("Content-Type", "text/plain; charset=utf-8")
	if f.status == http.StatusMethodNotAllowed {
		h.Set("Allow", "GET, HEAD, POST, PUT, DELETE, OPTIONS")
	}
	text := f.Error() + "\n"
	h.Set("Content-Length", strconv.Itoa(len(text)))
	c.w.WriteHeader(f.status)
	if n, err := io.WriteString(c.w, text); err == nil {
		c.record.Out = int64(n)
	}
}
