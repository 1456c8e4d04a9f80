package flow

import (
	"causeway/identity"
	"causeway/lb/outcome"
)

// Count is what one record adds to the numbers of connections, requests and failures.
type Count struct {
	// Connection or Request is set on one record of each, at each end.
	Connection, Request bool
	// Failure may come without either: when an established connection breaks, and
	// for a DNS query.
	Failure outcome.Failure
	Witness Witness
}

// Witness is the place in a connection's path from which a record comes.
type Witness uint8

const (
	// Client is the first place that sees the client's traffic. The counts of all
	// these records add up to what the clients count.
	Client Witness = iota
	// Proxy is a proxy's own connection to a backend. It carries bytes, but the
	// requests and connections that it serves have records of their own.
	Proxy
	// Backend is the destination's end, which sees the same traffic again. It alone
	// knows of its own denials.
	Backend
)

// Count is the one rule by which graphs, series, metrics and troubleshoot count.
//
// Traffic counts as its client would count it: as requests if a proxy on the
// client's side reads them, and otherwise as connections. A TCP connection counts
// when its outcome is known, because its SYN may yet move to another backend. So
// neither a move nor a proxy's retry adds to the count, or to the failures.
func (r *Record) Count() Count {
	c := Count{Witness: r.witness()}
	if r.Moved || r.Repeat || r.Relayed() {
		return c
	}

	c.Failure = r.Failure()
	switch r.Kind {
	case KindRequest:
		c.Request = true
	case KindPolicy, KindDrop:
		c.Connection = c.Failure != "" && r.Flags&tcpACK == 0
	case KindConnection:
		if r.Overdue && c.Failure == outcome.FailureRefused {
			c.Failure = "" // It has counted as unanswered.
		}
		neverAccepted := c.Failure == outcome.FailureRefused || c.Failure == outcome.FailureUnanswered
		c.Connection = neverAccepted || (r.showsAcceptance() && !r.EndsAtProxy())
	}
	return c
}

// showsAcceptance holds for one record of each connection that has not failed to open.
func (r *Record) showsAcceptance() bool {
	switch {
	case r.Proxied:
		return true
	case r.Flags&tcpSYN == 0:
		return r.Event == Opened // Other protocols have no handshake.
	case r.Overdue:
		return false
	case r.Event == Closed, r.Event == Reset:
		return r.ReplyFlags == 0 && r.Flags&tcpACK != 0 // The replies bypass this node's datapath.
	}
	return r.Event == Established
}

func (r *Record) witness() Witness {
	switch {
	case r.Service != nil && r.Service.Upstream:
		return Proxy
	case r.Direction != Ingress:
		return Client
	case r.Service == nil:
		return Backend
	case r.Request != nil, r.Proxied, r.Kind != KindConnection && r.Total.Packets == 0:
		return Client // A gateway has chosen the Service.
	}

	// Within a node, both ends know the Service. A pod has a record of its own, unlike
	// the host and external clients.
	from := r.Source.who()
	to := r.Destination.who()
	if from.Namespace != "" && from.Cluster == to.Cluster && from.Node == to.Node {
		return Backend
	}
	return Client
}

// atSource reports whether the recording node is the source's. Its proxies and host
// processes have only the ingress record if the destination is one of its pods.
func (r *Record) atSource(w Witness) bool {
	return r.Direction != Ingress || w == Proxy || (w == Client && r.Request == nil && r.Source.Identity == identity.Host)
}

// EndsAtProxy reports whether r is of the client's leg of a proxied or forwarded
// connection. Its bytes count on the leg to the backend.
func (r *Record) EndsAtProxy() bool {
	return r.Verdict == Redirected || r.Destination.who().WorkloadKind == ServiceKind
}

// Relayed reports whether r is of an external client's connection that this node
// forwards to a backend on another node. The leg to the backend has the same
// traffic and failures, so sums leave this one out.
func (r *Record) Relayed() bool {
	return r.Kind == KindConnection && r.Direction == Ingress && r.Verdict != Redirected &&
		r.Destination.who().WorkloadKind == ServiceKind
}
