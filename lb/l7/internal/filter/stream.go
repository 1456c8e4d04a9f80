package filter

import (
	"crypto/tls"
	"sync"

	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/observe"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// Stream is the destination of a connection to a TCP or TLS listener.
type Stream struct {
	// Port is nil if the connection is to be reset, for Reason.
	Port   *balance.Port
	Reason string
	// TLS is set if the proxy encrypts the backend connection.
	TLS   *tls.Config
	Route *observe.Route

	conn       *Conn
	serverName []byte
	backend    *backend
}

// Stream chooses the backend of a connection to a TCP or TLS listener.
func (c *Conn) Stream(l *match.Listener, serverName []byte) Stream {
	f := c.f
	found := f.Index.FindStream(l, serverName)
	g := f.Index.Gateway(c.port.Gateway)
	if found == nil || g == nil {
		return Stream{
			Reason: "no route", Route: f.cfg.Observer.Route(c.port.Gateway, routing.ID{}, ""),
		}
	}

	rule := prepared(found)
	b := rule.next()
	s := Stream{
		Route: rule.countersUnder(f.cfg.Observer, g.ID), conn: c, serverName: serverName,
		backend: b,
	}
	if !c.policyAdmits(c.client.Address.Addr(), nil, serverName) {
		s.Reason = balance.ErrForbidden.Error()
	} else if rule.Closed != nil {
		s.Reason = "route is invalid"
	} else {
		s.Reason = c.rejectsStream(listenerSteps(l), &rule.steps)
		if s.Reason != "" {
			return s
		} else if b == nil || b.Invalid != "" {
			s.Reason = "invalid backend"
		} else {
			s.Reason = c.rejectsStream(&b.steps, f.serviceSteps(b.ServicePort))
			if s.Reason == "" {
				s.Port = c.portOf(f.ctx, b, true)
				s.Reason = "no backend"
				if b.TLS != nil && !l.Passthrough {
					s.TLS = f.tlsFor(b, g.ClientCertificate, lb.AppTCP)
				}
			}
		}
	}
	return s
}

// rejectsStream applies source ranges and connection limits, and returns the reason
// for a rejection or "". No other access control can be enforced without requests,
// so those reject the connection, as does a filter of a newer controller.
func (c *Conn) rejectsStream(scopes ...*steps) (reason string) {
	for _, all := range scopes {
		for i := 0; all != nil && i < len(all.list); i++ {
			switch s := &all.list[i]; {
			case s.NeedsRequests():
				return "access control needs HTTP"
			case s.Sources != nil && !s.Sources.Admits(c.client.Address.Addr()):
				return sourceNotAllowed
			case s.ConnectionLimit != nil && !c.holdStream(s):
				return tooManyConnections
			case s.ServiceFilters != nil && c.f.Index.FiltersOf(*s.ServiceFilters) == nil:
				return filtersMissing
			}
		}
	}
	return ""
}

// openStreams holds the streams that are being forwarded, each with the function
// that aborts it.
type openStreams struct {
	mu  sync.Mutex
	all map[*Stream]func()
}

// Watch calls abort if an access control that is added later rejects a stream
// that has a Port. It watches until stop is called.
func (s *Stream) Watch(abort func()) (stop func()) {
	open := &s.conn.f.streams
	open.mu.Lock()
	if open.all == nil {
		open.all = map[*Stream]func(){}
	}

	open.all[s] = abort
	open.mu.Unlock()
	if !s.isAdmitted() { // A row may have changed since the first check.
		abort()
	}

	return func() {
		open.mu.Lock()
		defer open.mu.Unlock()
		delete(open.all, s)
	}
}

// isAdmitted checks a stream against the current rows. Removing its listener or its
// route does not end it.
func (s *Stream) isAdmitted() bool {
	c := s.conn
	index := s.conn.f.Index
	if g := index.Gateway(c.port.Gateway); g != nil && !c.Admits(g) {
		return false
	}

	var outer, own *steps
	if l := index.Listener(c.port, s.serverName); l != nil {
		outer = listenerSteps(l)
		if found := index.FindStream(l, s.serverName); found != nil {
			own = &prepared(found).steps
			if found.Closed != nil && found.Closed.Guards {
				return false
			}
		}
	}
	return c.rejectsStream(outer, own, c.f.serviceSteps(s.backend.ServicePort)) == ""
}

// recheck aborts the streams that a changed row rejects.
func (o *openStreams) recheck(c routing.Change) {
	if !mayRejectStreams(c) {
		return
	}

	var aborts []func()
	o.mu.Lock()
	for s, abort := range o.all {
		if !s.isAdmitted() {
			aborts = append(aborts, abort)
		}
	}
	o.mu.Unlock()

	for _, abort := range aborts {
		abort()
	}
}

func mayRejectStreams(c routing.Change) bool {
	switch {
	case c.Gateway != nil:
		return len(c.Gateway.SourceRanges) > 0
	case c.Listeners != nil:
		for f := range c.Listeners.AllFilters() {
			if f.Restricts() {
				return true
			}
		}
	case c.Route != nil:
		kind := c.Route.ID.Kind
		return (c.Route.OnlyFilters() || kind == routing.KindTCPRoute || kind == routing.KindTLSRoute) &&
			c.Route.Restricts()
	}
	return false
}
