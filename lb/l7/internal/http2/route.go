package http2

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// route is the extra state of a stream whose client has a router.
type route struct {
	plan     exchange.Plan
	timeouts exchange.Timeouts
	// attemptDeadline is the attempt's deadline, which includes the response body.
	attemptDeadline time.Time
	// compressed is set if the response is. uncredited counts the backend's bytes
	// whose compressed form has not been sent completely.
	compressed bool
	uncredited int
	// fields is room for the stream's headers.
	fields [24]hpack.HeaderField
}

var routes = sync.Pool{New: func() any { return new(route) }}

func (r *route) release() {
	r.plan.EndMirrors(false)
	r.plan.Reset()
	r.timeouts = exchange.Timeouts{}
	r.attemptDeadline = time.Time{}
	r.compressed = false
	r.uncredited = 0
	clear(r.fields[:])
	routes.Put(r)
}

// plan returns nil without a router.
func (s *stream) plan() *exchange.Plan {
	if s.route == nil {
		return nil
	}
	return &s.route.plan
}

// beginRouted asks the router what to do with a well-formed request.
func (s *stream) beginRouted(b *batch, r *route) {
	s.c.x.Router.Route(&s.req, &r.plan)
	if r.plan.Await == nil {
		s.applyPlan(b, r)
		return
	}

	// The connection's other streams go on meanwhile.
	a := &awaited{request: s.req, s: s}
	a.fields = slices.Clone(a.fields)
	a.ctx, a.cancel = context.WithCancel(s.c.ctx)
	s.awaited = a
	go func() {
		defer a.cancel()
		r.plan.Complete(a.ctx, a)
		var b batch
		s.mu.Lock()
		s.awaited = nil
		if s.done {
			r.release()
		} else {
			s.applyPlan(&b, r)
		}
		s.mu.Unlock()
		b.flush()
	}()
}

// applyPlan carries out a complete plan.
func (s *stream) applyPlan(b *batch, r *route) {
	c := s.c
	p := &r.plan
	s.route = r
	port := p.Admit(c.x, max(s.req.length, s.bodyReceived))
	s.record.Port = port
	s.record.Route = p.Route
	c.env.Observer.Begin(port, s.record.Protocol)
	if p.Status != http.StatusRequestEntityTooLarge {
		s.mirror(s.body.buf)
	}

	switch {
	case p.Status != 0:
		if p.Close {
			c.mu.Lock()
			c.startDrain(b, time.Now())
			c.mu.Unlock()
		}
		s.respond(b, &failure{p.Status, exchange.GRPCStatus(p.Status), p.Reason, codeInternal}, p.LocalBody())
	case s.req.grpc && p.App == lb.AppHTTP1:
		s.fail(b, noGRPC)
	default:
		s.query = p.Query(c.x, &s.req)
		r.timeouts = p.Timeouts(&port.Route().Options)
		s.prepare(r.timeouts.Request)
		s.req.rewrite(p)
		s.dispatch(b)
	}
}

// mirror passes on the next part of the body.
func (s *stream) mirror(data []byte) {
	p := s.plan()
	p.Mirror(data)
	if s.clientEnd {
		p.EndMirrors(true)
	}
}

// edit applies edits to fields, in place if there is room.
func edit(fields []hpack.HeaderField, edits []exchange.Edit) []hpack.HeaderField {
	if len(edits) == 0 {
		return fields
	}
	fields = slices.DeleteFunc(fields, func(f hpack.HeaderField) bool {
		return exchange.Removes(edits, f.Name)
	})
	return appendEdits(fields, edits)
}

// appendEdits appends the headers that edits add.
func appendEdits(fields []hpack.HeaderField, edits []exchange.Edit) []hpack.HeaderField {
	for i := range edits {
		if exchange.Adds(edits, i) {
			fields = append(fields, hpack.HeaderField{Name: edits[i].Name, Value: edits[i].Value})
		}
	}
	return fields
}

// attemptExpired reports whether the attempt has exceeded one of the route's limits.
func (s *stream) attemptExpired(now time.Time) bool {
	r := s.route
	if r == nil || s.endpoint == nil {
		return false
	}
	return (r.timeouts.Attempt > 0 && now.After(r.attemptDeadline)) ||
		(r.timeouts.Idle > 0 && now.Sub(s.timers.lastProgress) > r.timeouts.Idle)
}

// rejectBody ends a request whose body has exceeded the route's limit.
func (s *stream) rejectBody(b *batch) {
	s.plan().EndMirrors(false)
	if s.record.Local == "" { // Or else a local response is on its way.
		s.outcome = balance.Neutral
		s.fail(b, bodyTooLarge)
	}
}
