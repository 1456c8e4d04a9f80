package filter

import (
	"crypto/tls"

	"causeway/internal/routing"
	"causeway/internal/routing/match"
	"causeway/lb"
	"causeway/lb/l7/balance"
	"causeway/lb/l7/observe"
)

// Stream is the destination of a connection to a TCP or TLS listener.
type Stream struct {
	// Port is nil if the connection is to be reset, for Reason.
	Port   *balance.Port
	Reason string
	// TLS is set if the proxy encrypts the backend connection.
	TLS   *tls.Config
	Route *observe.Route
}

// Stream chooses the backend of a connection to a TCP or TLS listener.
func (c *Conn) Stream(l *match.Listener, serverName []byte) Stream {
	f := c.f
	found, g := f.Index.FindStream(l, serverName), f.Index.Gateway(c.port.Gateway)
	if found == nil || g == nil {
		return Stream{Reason: "no route", Route: f.cfg.Observer.Route(c.port.Gateway, routing.ID{}, "")}
	}
	rule := prepared(found)
	s := Stream{Route: rule.countersUnder(f.cfg.Observer, g.ID)}
	b := rule.next()
	switch {
	case rule.Closed != nil:
		s.Reason = "route is invalid"
	case !c.allowsStream(rule.steps.list), !c.allowsStream(preparedListener(l).steps.list):
		s.Reason = "source not allowed"
	case b == nil || b.Invalid != "":
		s.Reason = "invalid backend"
	default:
		s.Port, s.Reason = c.portOf(f.ctx, b, true), "no backend"
		if b.TLS != nil && !l.Passthrough {
			s.TLS = f.tlsFor(b, g.ClientCertificate, lb.AppTCP)
		}
	}
	return s
}

// allowsStream applies source ranges. No other access control can be enforced
// without requests, so those reject the connection, as does a filter of a newer
// controller.
func (c *Conn) allowsStream(steps []step) bool {
	for _, s := range steps {
		if s.NeedsRequests() || s.Sources != nil && !s.Sources.Admits(c.client.Address.Addr()) {
			return false
		}
	}
	return true
}
