package flow

import (
	"cmp"
	"slices"
)

// countOnce computes the tallies of edges that differ only in Service, gateway and
// route. Each gets what its clients' end has counted. The destination's end knows
// none of the three, so its counts form a pool, from which the edges take what only
// that end can know.
func countOnce(group []Edge) []Edge {
	if !slices.ContainsFunc(group, Edge.isDirect) {
		group = append(group, Edge{EdgeKey: group[0].direct()})
	}
	slices.SortFunc(group, func(a, b Edge) int {
		return cmp.Or(cmp.Compare(b.Egress.traffic(), a.Egress.traffic()),
			cmp.Compare(b.Egress.activity(), a.Egress.activity()), compareEdges(b, a))
	})
	direct := &group[slices.IndexFunc(group, Edge.isDirect)]

	// dialed is the busiest edge on which the source's end has seen a Service or a route.
	var dialed *Edge
	var sent, received Tally
	for i := range group {
		e := &group[i]
		e.Tally = e.Egress
		if e != direct && (e.Egress == Tally{} || e.Gateway != Vertex{}) {
			e.Add(e.Ingress) // A gateway or an external client has no other end.
			continue
		}
		if dialed == nil && e != direct {
			dialed = e
		}
		sent.Add(e.Egress)
		received.Add(e.Ingress)
		e.Ingress = Tally{}
	}

	rest := received.beyond(sent)
	for i := range group {
		group[i].explain(&rest)
	}
	if dialed != nil {
		dialed.Add(Tally{Counts: rest.Counts, Drops: rest.Drops, Denials: rest.Denials})
		rest = unseenByClients(rest, sent, received, direct.Protocol)
	}
	direct.Add(rest)
	direct.markCarriers(sent)

	// The pool stays in the result, so that it can be merged again.
	if direct.Tally == (Tally{}) && dialed != nil {
		dialed.Ingress = received
	} else {
		direct.Ingress = received
	}
	return slices.DeleteFunc(group, func(e Edge) bool { return e.Tally == Tally{} })
}

// direct returns the key without what only the source's end knows.
func (k EdgeKey) direct() EdgeKey {
	return EdgeKey{From: k.From, To: k.To, Protocol: k.Protocol, Port: k.Port}
}

func (e Edge) isDirect() bool { return e.EdgeKey == e.direct() }

// explain takes from the destination's counts the drops behind the edge's failures.
// A connection that its destination has denied counts as denied, not as unanswered.
func (e *Edge) explain(rest *Tally) {
	if e.Egress == (Tally{}) {
		return
	}

	// A proxy counts a request that the backend's node has denied, but drops nothing.
	requests := take(&rest.Failures.Denied, e.Egress.deniedElsewhere())
	connections := take(&rest.Failures.Denied, e.Failures.Unanswered)
	e.Failures.Unanswered -= connections
	e.Failures.Denied += connections
	e.Denials += take(&rest.Denials, requests+connections)

	dropped := take(&rest.Failures.Dropped, e.Failures.Unanswered)
	e.Failures.Unanswered -= dropped
	e.Failures.Dropped += dropped
	e.Drops += take(&rest.Drops, requests+connections+dropped)
}

func (t Tally) deniedElsewhere() uint64 { return t.Failures.Denied - min(t.Failures.Denied, t.Denials) }

// take subtracts at most n from a counter, and returns how much.
func take(from *uint64, n uint64) uint64 {
	n = min(n, *from)
	*from -= n
	return n
}

// unseenByClients returns the part of the destination's surplus that the end of a
// Service's clients cannot have counted. All else is moved SYNs, the connections and
// retries of proxies, and traffic whose outcome is still open.
func unseenByClients(rest, sent, received Tally, protocol string) Tally {
	denied := Failures{Denied: rest.Failures.Denied}
	switch {
	case protocol != "TCP":
		return Tally{Failures: denied} // A datagram needs no reply.
	case received.Requests == 0:
		return Tally{}
	case sent.Requests == 0:
		// Only the proxy of the backend's policy reads these requests.
		rest.Counts = Counts{}
		rest.Connections = 0
		rest.Drops = 0
		rest.Denials = 0
		rest.Failures.Refused = 0
		rest.Failures.Unanswered = 0
		return rest
	case sent.deniedElsewhere() == 0:
		return Tally{Failures: denied} // One of the two proxies cannot tell a denial from another 403.
	}
	return Tally{}
}

// markCarriers lets the requests that a policy's proxy reads count in place of their
// connections. e is the direct edge, and sent has the source's counts for all edges.
func (e *Edge) markCarriers(sent Tally) {
	switch {
	case e.Requests == 0:
	case e.Egress.Requests > 0:
		// The connections are the proxy's own, and their failures are the requests'.
		e.Carriers = e.Connections
		e.Failures.Refused = 0
		e.Failures.Unanswered = 0
	default:
		connections := max(e.Connections, sent.Connections)
		e.Carriers = connections - min(connections, sent.Failures.Total())
	}
}

// beyond returns the part of t that the other end has not counted. That
// includes all drops, because a packet is dropped only once.
func (t Tally) beyond(o Tally) Tally {
	take(&t.Packets, o.Packets)
	take(&t.Bytes, o.Bytes)
	take(&t.ReplyPackets, o.ReplyPackets)
	take(&t.ReplyBytes, o.ReplyBytes)
	take(&t.Connections, o.Connections)
	take(&t.Requests, o.Requests)
	take(&t.Errors, o.Errors)
	t.Latency -= min(t.Latency, o.Latency)

	o.Failures.Denied = 0
	o.Failures.NoBackend = 0
	o.Failures.Dropped = 0
	counted := o.Failures.counters()
	for i, n := range t.Failures.counters() {
		take(n, *counted[i])
	}
	return t
}
