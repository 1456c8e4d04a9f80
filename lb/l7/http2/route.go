package http2

import (
	"context"
	"iter"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb"
	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/http1"
)

var (
	badRequest   = &failure{400, 13, "malformed request target", codeInternal}
	bodyTooLarge = &failure{413, 8, exchange.BodyTooLarge, codeCancel}
	noGRPC       = &failure{502, 12, "gRPC to HTTP/1", codeInternal}
	tlsFailed    = &failure{503, 14, exchange.ErrHandshake.Error(), codeInternal}
)

// route is the extra state of a stream whose client has a router.
type route struct {
	plan     exchange.Plan
	timeouts exchange.Timeouts
	// attemptLimit is the attempt's deadline, which includes the response body.
	attemptLimit time.Time
	// fresh is set once a pooled HTTP/1 connection has turned out to be closed.
	fresh bool
	// fields is room for the stream's headers.
	fields [24]hpack.HeaderField
}

var routes = sync.Pool{New: func() any { return new(route) }}

func (r *route) release() {
	r.plan.EndMirrors(false)
	r.plan.Reset()
	r.timeouts, r.attemptLimit, r.fresh = exchange.Timeouts{}, time.Time{}, false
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

// Protocol implements [exchange.Message].
func (s *stream) Protocol() exchange.Protocol { return s.protocol() }

// Fields implements [exchange.Message].
func (s *stream) Fields() iter.Seq2[[]byte, []byte] {
	return func(yield func(name, value []byte) bool) {
		for i := range s.fields {
			f := &s.fields[i]
			if f.Name[0] != ':' && f.Name != "host" && f.Name != "te" && !yield(bytesOf(f.Name), bytesOf(f.Value)) {
				return
			}
		}
	}
}

// beginRouted asks the router what to do with a well-formed request.
func (s *stream) beginRouted(b *batch, r *route) {
	s.c.x.Router.Route(s, &r.plan)
	if r.plan.Await == nil {
		s.follow(b, r)
		return
	}
	// The connection's other streams go on meanwhile, and this one may end. So the
	// router gets a copy of the request.
	request := new(stream)
	request.streamState = streamState{
		c: s.c, method: s.method, path: s.path, authority: s.authority, host: s.host, grpc: s.grpc,
		fields: slices.Clone(s.fields),
	}
	ctx, cancel := context.WithCancel(s.c.ctx)
	s.awaiting = cancel
	go func() {
		defer cancel()
		r.plan.Complete(ctx, request)
		var b batch
		s.mu.Lock()
		if s.awaiting = nil; s.done {
			r.release()
		} else {
			s.follow(&b, r)
		}
		s.mu.Unlock()
		b.flush()
	}()
}

// routable reports whether the request means the same to the router and to an
// HTTP/1 backend. HTTP/2 would allow a space in the path, for example.
func (s *stream) routable() bool { return http1.ValidRequestLine(s.Method(), s.Path(), s.Host()) }

// follow carries out a complete plan.
func (s *stream) follow(b *batch, r *route) {
	c, p := s.c, &r.plan
	s.route = r
	port := p.Admit(c.x, max(s.length, s.got))
	s.record.Port, s.record.Route = port, p.Route
	c.env.Observer.Begin(port, s.record.Protocol)
	if p.Status != http.StatusRequestEntityTooLarge {
		s.mirror(s.body)
	}
	switch {
	case p.Status != 0:
		s.respond(b, &failure{p.Status, exchange.GRPCStatus(p.Status), p.Reason, codeInternal}, p.LocalBody())
	case s.grpc && p.App == lb.AppHTTP1:
		s.local(b, noGRPC)
	default:
		s.query = p.Query(c.x, s)
		r.timeouts = p.Timeouts(&port.Route().Options)
		s.prepare(r.timeouts.Request)
		s.rewrite()
		s.dispatch(b)
	}
}

// mirror passes on the next part of the body.
func (s *stream) mirror(data []byte) {
	p := s.plan()
	if p.Mirror(data); s.clientEnd {
		p.EndMirrors(true)
	}
}

// rewrite applies the plan to the request's headers.
func (s *stream) rewrite() {
	p := s.plan()
	host, path := s.authority, s.path
	switch {
	case len(p.Host) > 0:
		host = string(p.Host)
	case host == "":
		host = s.host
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
		{Name: ":method", Value: s.method}, {Name: ":scheme", Value: scheme}, {Name: ":path", Value: path},
		{Name: ":authority", Value: host},
	}
	if host == "" {
		pseudo = pseudo[:3]
	}
	n := 0
	for n < len(s.fields) && s.fields[n].Name[0] == ':' {
		n++
	}
	// A Host header could name another host than the one that was routed.
	s.fields = slices.DeleteFunc(slices.Replace(s.fields, 0, n, pseudo...), func(f hpack.HeaderField) bool {
		return f.Name == "host" || f.Name[0] != ':' && p.Drops(f.Name)
	})
	s.fields = appendEdits(s.fields, p.Request)
	p.Edited()
	s.screenTrailers() // They may have arrived while the plan was incomplete.
}

// screenTrailers removes the request's trailers that the plan does not forward.
func (s *stream) screenTrailers() {
	if p := s.plan(); p.ScreensTrailers() {
		s.trailers = slices.DeleteFunc(s.trailers, func(f hpack.HeaderField) bool { return p.Drops(f.Name) })
		if len(s.trailers) == 0 {
			s.trailers = nil
		}
	}
}

// edit applies edits to fields, in place if there is room.
func edit(fields []hpack.HeaderField, edits []exchange.Edit) []hpack.HeaderField {
	if len(edits) == 0 {
		return fields
	}
	fields = slices.DeleteFunc(fields, func(f hpack.HeaderField) bool { return exchange.Removes(edits, f.Name) })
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

// localFields returns the headers of a response of the proxy's own.
func (s *stream) localFields(f *failure, body []byte) []hpack.HeaderField {
	fields := []hpack.HeaderField{{Name: ":status", Value: strconv.Itoa(f.status)}}
	if s.grpc {
		fields[0].Value = "200"
		// The edits come first, so that they cannot change the content type.
		fields = slices.DeleteFunc(edit(fields, s.plan().ResponseEdits()), func(f hpack.HeaderField) bool {
			return f.Name == "content-type"
		})
		return append(fields, hpack.HeaderField{Name: "content-type", Value: "application/grpc"},
			hpack.HeaderField{
				Name: "grpc-status", Value: strconv.Itoa(f.grpc),
			}, hpack.HeaderField{Name: "grpc-message", Value: f.text})
	}
	if len(body) > 0 {
		fields = append(fields, hpack.HeaderField{Name: "content-type", Value: "text/plain"})
	}
	if exchange.HasBody(f.status) {
		fields = append(fields, hpack.HeaderField{Name: "content-length", Value: strconv.Itoa(len(body))})
	}
	return edit(fields, s.plan().ResponseEdits())
}

// beginAttempt starts the timers of an attempt.
func (s *stream) beginAttempt() {
	try := s.record.Port.Route().Options.TryTimeout
	if r := s.route; r != nil {
		try = r.timeouts.Try
		if r.timeouts.Attempt > 0 || r.timeouts.Idle > 0 {
			s.moved = time.Now()
		}
		if r.timeouts.Attempt > 0 {
			r.attemptLimit = s.moved.Add(r.timeouts.Attempt)
		}
	}
	s.tryUntil = time.Time{}
	if try > 0 {
		s.tryUntil = time.Now().Add(try)
	}
}

// overdue reports whether the attempt has exceeded one of the route's limits.
func (s *stream) overdue(now time.Time) bool {
	r := s.route
	if r == nil || s.endpoint == nil {
		return false
	}
	return r.timeouts.Attempt > 0 && now.After(r.attemptLimit) ||
		r.timeouts.Idle > 0 && now.Sub(s.moved) > r.timeouts.Idle
}

// rejectBody ends a request whose body has exceeded the route's limit.
func (s *stream) rejectBody(b *batch) {
	s.plan().EndMirrors(false)
	if s.record.Local == "" { // Or else a local response is on its way.
		s.outcome = balance.Neutral
		s.local(b, bodyTooLarge)
	}
}
