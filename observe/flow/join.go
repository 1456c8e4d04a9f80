package flow

import (
	"cmp"
	"net/netip"
	"slices"
	"time"
)

// State is what the records of both ends say about a connection.
type State string

// States of a connection.
const (
	// StateAnswered means that the source got a reply.
	StateAnswered State = "answered"
	// StateArrived means that the destination's node saw the connection, and the
	// source is not known to have got a reply.
	StateArrived State = "arrived"
	// StateReplyLost means that the destination replied, and the source's node
	// saw no reply.
	StateReplyLost State = "reply-lost"
	// StateDropped means that a node dropped it. See Connection.Drop.
	StateDropped State = "dropped"
	// StateNeverArrived means that it was sent, and the destination's node has
	// complete records of that time without it.
	StateNeverArrived State = "never-arrived"
	// StateNodeMissing means that it was sent, and the destination's node did not
	// respond to the query.
	StateNodeMissing State = "node-missing"
	// StateSent means that it was sent and nothing more is known: the destination
	// is not a pod, or its node's records of that time are incomplete.
	StateSent State = "sent"
)

// Connection is one connection as both of its ends have recorded it.
type Connection struct {
	// Time is that of the first record.
	Time     time.Time `json:"time"`
	State    State     `json:"state"`
	Protocol string    `json:"protocol,omitempty"`
	// Source and Destination are described by their own nodes where possible, so
	// their IPs are then real IPs.
	Source      End      `json:"source"`
	Destination End      `json:"destination"`
	Service     *Service `json:"service,omitempty"`
	// Egress and Ingress are the latest record of each end, or nil.
	Egress  *Record `json:"egress,omitempty"`
	Ingress *Record `json:"ingress,omitempty"`
	// Drop is the latest drop or denial at either end, or nil.
	Drop *Record `json:"drop,omitempty"`
	// Policies are those that decided at either end.
	Policies []Policy `json:"policies,omitempty"`
	// Authenticated means that at least one end has authenticated the other.
	Authenticated bool `json:"authenticated,omitempty"`

	// counts is set if one of the records at the end nearest to the client counts.
	counts bool
}

// Counted reports whether this is a client's connection by [Record.Count], or will be
// once its outcome is known.
func (c *Connection) Counted() bool {
	r := cmp.Or(c.Egress, c.Ingress)
	if r.witness() == Proxy {
		return false
	}
	return c.counts || !(r.Moved || r.Repeat || (r.Kind == KindConnection && r.EndsAtProxy()))
}

// Moved reports whether the SYN has gone on to another backend; see [Record.Moved].
func (c *Connection) Moved() bool { return c.Egress != nil && c.Egress.Moved }

// Join combines the records of each connection, oldest first. It ignores
// requests and DNS queries. nodes are the states of the queried nodes, and asOf
// is when the query began.
//
// The query must select both ends alike. Filters by Service, node, direction,
// verdict or policy do not, nor do First and Last: an end that they leave out
// looks as if it had seen nothing.
//
// Ends are matched by cluster, real IP and port. Where a proxy or NAT replaces
// the source, the two legs are separate connections, and neither is reported as
// never arrived for lack of the other.
func Join(records []*Record, nodes []NodeState, asOf time.Time) []Connection {
	records = slices.Clone(records)
	slices.SortStableFunc(records, func(a, b *Record) int { return a.Time.Compare(b.Time) })
	var order []tuple
	halves := map[tuple]*[2][]*half{}
	for _, r := range records {
		if r.Kind == KindRequest || r.Kind == KindDNS {
			continue
		}
		key := tuple{r.Protocol, socketOf(r.Source), socketOf(r.Destination), 0}
		if r.ICMP != nil {
			key.echo = r.ICMP.ID
		}
		if halves[key] == nil {
			halves[key] = new([2][]*half)
			order = append(order, key)
		}
		side := &halves[key][0]
		if r.Direction == Ingress {
			side = &halves[key][1]
		}
		*side = extend(*side, r)
	}
	states := map[string]NodeState{}
	for _, n := range nodes {
		states[n.Node] = n
	}
	var all []Connection
	for _, key := range order {
		for _, p := range pair(halves[key][0], halves[key][1]) {
			c := connect(p[0], p[1])
			c.State = c.state(states, asOf, p[0].opened)
			all = append(all, c)
		}
	}
	slices.SortStableFunc(all, func(a, b Connection) int { return a.Time.Compare(b.Time) })
	return all
}

type tuple struct {
	protocol            string
	source, destination socket
	echo                uint16
}

// socket includes the cluster, because real IPs may overlap.
type socket struct {
	cluster string
	address netip.AddrPort
}

func socketOf(e End) socket { return socket{e.who().Cluster, netip.AddrPortFrom(e.RealIP(), e.Port)} }

// half is one end's records of a connection.
type half struct {
	first, latest, drop *Record
	service             *Service
	policies            []Policy
	opened, ended       bool
	authenticated       bool
	counts              bool
}

// precedes reports whether r is of a later connection with the same ports.
func (h *half) precedes(r *Record) bool {
	switch {
	case r.Proxied || h.latest.Proxied:
		return true // It is the only record of its connection, and may lack the source port.
	case h.ended:
		// A connection ends once. The buffer of failures has only such records.
		return r.Kind == KindPolicy || r.Event == Opened || r.Event == Closed || r.Event == Reset
	case h.drop == nil || h.latest.Kind == KindConnection:
		return false
	case r.Verdict == Dropped && r.Reason != h.drop.Reason:
		return true
	}
	// The datapath reports one denial for each connection. Records without a source
	// port cannot be told apart.
	return h.drop.Kind == KindPolicy && r.Source.Port != 0 && (r.Kind == KindPolicy || r.Event == Opened)
}

// absorb adds a later half of the same connection.
func (h *half) absorb(later *half) {
	if later.latest.Kind == KindConnection || h.latest.Kind != KindConnection {
		h.latest = later.latest
	}
	h.drop = cmp.Or(later.drop, h.drop)
	h.service = cmp.Or(h.service, later.service)
	h.policies = addPolicies(h.policies, later.policies)
	h.authenticated = h.authenticated || later.authenticated
	h.counts = h.counts || later.counts
	h.opened = h.opened || later.opened
	h.ended = later.ended
}

// extend adds r to the last half, or starts a new one if the ports were reused.
func extend(halves []*half, r *Record) []*half {
	if n := len(halves); n == 0 || halves[n-1].precedes(r) {
		halves = append(halves, &half{first: r})
	}
	h := halves[len(halves)-1]
	if r.Kind == KindConnection || h.latest == nil || h.latest.Kind != KindConnection {
		h.latest = r
	}
	if r.Verdict == Dropped {
		h.drop = r
	}
	h.service = cmp.Or(h.service, r.Service)
	h.policies = addPolicies(h.policies, r.Policies)
	h.authenticated = h.authenticated || r.Authenticated
	h.counts = h.counts || r.Count().Connection
	h.opened = h.opened || r.Event == Opened
	h.ended = h.ended || r.Event == Closed || r.Event == Reset
	return halves
}

func addPolicies(to, more []Policy) []Policy {
	for _, p := range more {
		if !slices.Contains(to, p) {
			to = append(to, p)
		}
	}
	return to
}

// pair matches the halves of one tuple in order. If one end has more, those
// that fit worse in time remain single.
func pair(egress, ingress []*half) (pairs [][2]*half) {
	gap := func(e, i int) time.Duration { return egress[e].first.Time.Sub(ingress[i].first.Time).Abs() }
	for len(egress)+len(ingress) > 0 {
		switch {
		case len(ingress) == 0 || (len(egress) > len(ingress) && gap(1, 0) < gap(0, 0)):
			pairs = append(pairs, [2]*half{egress[0], {}})
			egress = egress[1:]
		case len(egress) == 0 || (len(ingress) > len(egress) && gap(0, 1) < gap(0, 0)):
			if n := len(pairs); n > 0 && continues(pairs[n-1], ingress[0]) {
				pairs[n-1][1].absorb(ingress[0])
			} else {
				pairs = append(pairs, [2]*half{{}, ingress[0]})
			}
			ingress = ingress[1:]
		default:
			pairs = append(pairs, [2]*half{egress[0], ingress[0]})
			egress = egress[1:]
			ingress = ingress[1:]
		}
	}
	return pairs
}

// continues reports whether next has the destination's records of a retransmission,
// after it dropped the start of a connection that the source kept open.
func continues(p [2]*half, next *half) bool {
	source := p[0]
	destination := p[1]
	return source.opened && destination.drop != nil && !destination.ended &&
		(!source.ended || source.latest.Time.After(next.first.Time))
}

func connect(egress, ingress *half) Connection {
	first := cmp.Or(egress.first, ingress.first)
	began := first.Time
	// The source's first records may be overwritten, while the destination's denial is kept.
	if ingress.first != nil && ingress.first.Time.Before(began) {
		began = ingress.first.Time
	}
	return Connection{
		counts: egress.counts || (egress.first == nil && ingress.counts),
		Time:   began, Protocol: first.Protocol,
		Source: first.Source, Destination: cmp.Or(ingress.first, first).Destination,
		Service: cmp.Or(egress.service, ingress.service),
		Egress:  egress.latest, Ingress: ingress.latest, Drop: cmp.Or(egress.drop, ingress.drop),
		Policies: addPolicies(egress.policies, ingress.policies), Authenticated: egress.authenticated || ingress.authenticated,
	}
}

func replied(r *Record) bool {
	return r != nil && r.Kind == KindConnection && (r.Event == Established || r.Total.ReplyPackets > 0)
}

// ReasonTableFull is the one drop reason with which a node resets the connection itself.
const ReasonTableFull = "connection table is full, or the client is over its share"

// foundTableFull reports whether the only reply was that reset, and not the destination's.
func (c *Connection) foundTableFull() bool {
	const syn = 0x02
	return c.Drop != nil && c.Drop.Reason == ReasonTableFull && c.Egress.ReplyFlags&syn == 0
}

// state judges a connection. opened is set if the source's records include its start.
func (c *Connection) state(nodes map[string]NodeState, asOf time.Time, opened bool) State {
	// complete reports whether a node would have a record of the connection's start.
	complete := func(n NodeState) bool {
		return n.Error == "" && !n.Complete.IsZero() && n.Complete.Before(c.Time) && asOf.Sub(c.Time) >= collectionDelay
	}
	switch {
	case replied(c.Egress) && !c.foundTableFull():
		return StateAnswered
	case c.Drop != nil:
		return StateDropped
	case replied(c.Ingress) && c.Egress != nil && complete(nodes[c.Egress.Node]):
		return StateReplyLost
	case c.Ingress != nil:
		return StateArrived
	}
	to := c.Destination.who()
	// A verdict alone is from chained mode, where another plugin carries the traffic.
	if to.Pod == "" || to.Node == "" || c.Egress.Verdict == Redirected || c.Egress.Kind != KindConnection {
		return StateSent
	}
	switch node, queried := nodes[to.Cluster+"/"+to.Node]; {
	case !queried || node.Error != "":
		return StateNodeMissing
	case opened && complete(node) && node.Node != c.Egress.Node:
		return StateNeverArrived
	}
	return StateSent
}
