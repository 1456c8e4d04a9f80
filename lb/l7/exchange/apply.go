package exchange

import (
	"context"
	"crypto/tls"
	"net/http"
	"slices"
	"strings"
	"time"
	"unsafe"

	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/routing"
)

// This file holds the engines' shared code for carrying out a plan. Where noted,
// methods accept a nil plan, which stands for a connection without a router.

// Complete calls Await, if that is set.
func (p *Plan) Complete(ctx context.Context, r Message) {
	if await := p.Await; await != nil {
		p.Await = nil
		await(ctx, r, p)
	}
}

// Admit turns a plan that cannot be carried out into a local response, and
// returns the port under which the request counts. length is the size of the
// body, or as much as is known of it.
func (p *Plan) Admit(c *Client, length int64) *balance.Port {
	switch {
	case p.Status != 0:
	case p.Port == nil:
		p.Status = http.StatusServiceUnavailable
		p.Reason = "no backend"
		p.Body = nil
	case p.Exceeds(length):
		p.Status = http.StatusRequestEntityTooLarge
		p.Reason = BodyTooLarge
		p.Body = nil
	}
	if p.Port == nil {
		return c.Port
	}
	return p.Port
}

// BodyTooLarge is the reason of the response to a body that exceeds MaxBody.
const BodyTooLarge = "body too large"

// Exceeds reports whether a request body of n bytes is too long. p may be nil.
func (p *Plan) Exceeds(n int64) bool {
	return p != nil && ((p.MaxBody > 0 && n > p.MaxBody) ||
		(p.Limits != nil && p.Limits.MaxBody > 0 && n > p.Limits.MaxBody))
}

// LocalBody returns the body of the plan's local response, and adds its content
// type to Response.
func (p *Plan) LocalBody() []byte {
	switch {
	case !HasBody(p.Status):
		return nil
	case p.Body != nil || p.Status < http.StatusBadRequest:
		if p.ContentType != "" {
			p.edit(Set, "content-type", p.ContentType)
		}
		return p.Body
	}
	return p.ErrorBody(p.Status, p.Reason)
}

// HasBody reports whether a final response with this status may have a body.
func HasBody(status int) bool {
	return status != http.StatusNoContent && status != http.StatusNotModified
}

// GRPCStatus returns the gRPC status that stands for a local response.
func GRPCStatus(status int) int {
	switch status {
	case http.StatusBadRequest:
		return 13 // INTERNAL
	case http.StatusUnauthorized:
		return 16 // UNAUTHENTICATED
	case http.StatusForbidden:
		return 7 // PERMISSION_DENIED
	case http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotImplemented:
		return 12 // UNIMPLEMENTED
	case http.StatusRequestEntityTooLarge, http.StatusRequestHeaderFieldsTooLarge:
		return 8 // RESOURCE_EXHAUSTED
	case http.StatusRequestTimeout, http.StatusGatewayTimeout:
		return 4 // DEADLINE_EXCEEDED
	case http.StatusMisdirectedRequest, http.StatusTooManyRequests,
		http.StatusInternalServerError, http.StatusBadGateway, http.StatusServiceUnavailable:
		return 14 // UNAVAILABLE
	}
	return 2 // UNKNOWN
}

// Query returns the initial balancer query for r. Its guard sees the request as
// it is forwarded.
func (p *Plan) Query(c *Client, r Request) balance.Query {
	q := c.Query(p.Forwarded(r))
	q.Hash, q.Hashed, q.Sticky = p.Hash, p.Hashed, p.Hashed
	if p.Prefer != nil {
		q.Only = p.Prefer
	}
	return q
}

// AdmitsRetry reports whether the route's limit on concurrent retries lets this
// request be retried. It counts from then until it ends. p may be nil.
func (p *Plan) AdmitsRetry() bool {
	if p == nil || p.retrying || p.Port == nil {
		return true
	}
	p.retrying = p.Port.BeginRetries()
	if p.retrying {
		p.OnEnd(p.Port.EndRetries)
	}
	return p.retrying
}

// Forwarded returns a view of r with the plan applied, including later changes
// to the plan. Its byte slices must not be modified. A plan has one view, which
// another call reuses.
func (p *Plan) Forwarded(r Request) Request {
	p.forwarded = forwarded{Request: r, plan: p}
	return &p.forwarded
}

// Edited tells the view that the engine has edited the request's headers in
// place, so that the edits do not apply twice.
func (p *Plan) Edited() { p.forwarded.edited = true }

// forwarded is a request with a plan's rewrites and edits applied.
type forwarded struct {
	Request
	plan   *Plan
	edited bool
}

func (f *forwarded) Host() []byte {
	if len(f.plan.Host) > 0 {
		return f.plan.Host
	}
	return f.Request.Host()
}

func (f *forwarded) Path() []byte {
	if len(f.plan.Path) > 0 {
		return f.plan.Path
	}
	return f.Request.Path()
}

func (f *forwarded) Field(name string) (value []byte) {
	switch {
	case name == "host":
		return f.Host()
	case f.edited:
		return f.Request.Field(name)
	case !f.plan.Drops(name):
		value = slices.Clip(f.Request.Field(name))
	}
	edits := f.plan.Request
	for i := range edits {
		if e := &edits[i]; e.Name == name && Adds(edits, i) {
			value = routing.JoinField(name, value, bytesOf(e.Value))
		}
	}
	return value
}

// Drops reports whether the request's own headers of the given name, which may
// be in any case, are not forwarded. With a Screen, an edit also removes the
// spellings of its name with "_" or the like, which a backend may merge with it.
func (p *Plan) Drops(name string) bool {
	if p.Screen == nil {
		return Removes(p.Request, name)
	}
	for i := range p.Request {
		e := &p.Request[i]
		// An edit of content_length must not remove Content-Length.
		if e.Op.removes() && routing.SameVariable(e.Name, name) &&
			(strings.EqualFold(e.Name, name) || !routing.PlainName(name)) {
			return true
		}
	}
	return p.Screen.Withholds(name)
}

// DropsBytes is [Plan.Drops] for a name in a buffer.
func (p *Plan) DropsBytes(name []byte) bool {
	return p.Drops(unsafe.String(unsafe.SliceData(name), len(name)))
}

// ScreensTrailers reports whether [Plan.Drops] applies to the request's trailers,
// which some backends merge into the headers. p may be nil.
func (p *Plan) ScreensTrailers() bool { return p != nil && p.Screen != nil }

// Removes reports whether edits delete a message's own headers of the given
// name, which may be in any case.
func Removes(edits []Edit, name string) bool {
	for i := range edits {
		if e := &edits[i]; e.Op.removes() && len(e.Name) == len(name) && strings.EqualFold(e.Name, name) {
			return true
		}
	}
	return false
}

// RemovesBytes is [Removes] for a name in a buffer.
func RemovesBytes(edits []Edit, name []byte) bool {
	return Removes(edits, unsafe.String(unsafe.SliceData(name), len(name)))
}

// Adds reports whether edit i adds a header that no later edit removes.
func Adds(edits []Edit, i int) bool {
	return edits[i].Op != Remove && edits[i].Op != SetIfPresent && !Removes(edits[i+1:], edits[i].Name)
}

// ResponseEdits returns Response. p may be nil.
func (p *Plan) ResponseEdits() []Edit {
	if p == nil {
		return nil
	}
	return p.Response
}

// BackendTLS returns TLS. p may be nil.
func (p *Plan) BackendTLS() *tls.Config {
	if p == nil {
		return nil
	}
	return p.TLS
}

// Speaks reports whether the plan names app as the backend's protocol. p may be nil.
func (p *Plan) Speaks(app lb.AppProtocol) bool { return p != nil && p.App == app }

// Timeouts are those that apply to a request. 0 is no limit.
type Timeouts struct {
	// Request, Attempt, Idle, Header and Response are as in [RouteLimits].
	Request, Attempt, Idle, Header, Response time.Duration
	// Try is the port's limit on an attempt's wait for the response headers.
	Try time.Duration
}

// Timeouts combines the plan's limits with a port's. p may be nil.
func (p *Plan) Timeouts(port *lb.L7Options) Timeouts {
	t := Timeouts{Request: port.Timeout, Try: port.TryTimeout}
	if p == nil || p.Limits == nil {
		return t
	}

	if d := p.Limits.Timeout; d != nil {
		t.Request = *d
	}
	if d := p.Limits.AttemptTimeout; d != nil {
		t.Attempt = *d
		t.Try = 0
	}
	if d := p.Limits.HeaderTimeout; d > 0 {
		t.Header = d
		t.Try = 0
	}

	t.Idle = p.Limits.IdleTimeout
	t.Response = p.Limits.ResponseTimeout
	return t
}

// Retry returns the plan's retry rule, or nil. p may be nil.
func (p *Plan) Retry() *RetryRule {
	if p == nil || p.Limits == nil {
		return nil
	}
	return p.Limits.Retry
}

// Covers reports whether the rule retries a response with this status.
func (r *RetryRule) Covers(status int) bool { return slices.Contains(r.Codes, status) }

// RepeatsAnyMethod reports whether the rule, which may be nil, retries even a request
// that is not idempotent after a backend may have executed it without responding.
func (r *RetryRule) RepeatsAnyMethod() bool { return r != nil && !r.OnlyIdempotent }

// Mirror passes the next bytes of the body to the mirrors. p may be nil.
func (p *Plan) Mirror(body []byte) {
	if p == nil || len(body) == 0 {
		return
	}
	for _, m := range p.Mirrors {
		m.Body(body)
	}
}

// EndMirrors ends and forgets the mirrors. p may be nil.
func (p *Plan) EndMirrors(complete bool) {
	if p == nil {
		return
	}
	for _, m := range p.Mirrors {
		m.End(complete)
	}
	clear(p.Mirrors)
	p.Mirrors = p.Mirrors[:0]
}
