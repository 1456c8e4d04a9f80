package flows

import (
	"slices"

	"causeway/datapath"
	"causeway/identity"
	"causeway/observe/flow"
	"causeway/policy"
)

// AddEvents records a batch of the datapath's events, and counts those that
// were lost before it.
func (c *Collector) AddEvents(events []datapath.FlowEvent, lost uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh()
	c.cfg.Store.Lose(flow.InKernel, lost)
	for i := range events {
		c.batch = c.redirects.advance(c.batch, events[i].Time)
		c.addEvent(&events[i])
	}
	c.publish()
}

var connectionEvents = map[datapath.FlowKind]flow.Event{
	datapath.FlowOpened: flow.Opened, datapath.FlowEstablished: flow.Established, datapath.FlowUpdated: flow.Updated,
	datapath.FlowClosed: flow.Closed, datapath.FlowReset: flow.Reset,
}

func (c *Collector) addEvent(e *datapath.FlowEvent) {
	if e.Kind == datapath.FlowDNS {
		c.addDNS(e)
		return
	}
	if e.Kind == datapath.FlowVerdict && e.Verdict == datapath.PolicyAllowed && e.Ingress &&
		e.SourceIdentity == identity.Host {
		return // No policy decides: a node always reaches its pods.
	}
	if _, connection := connectionEvents[e.Kind]; connection && c.betweenAgents(e) {
		return
	}
	c.datagrams.orient(e)
	r := c.observed(e)
	c.upstreams.complete(&c.names, r,
		e.Kind == datapath.FlowUpdated || e.Kind == datapath.FlowClosed || e.Kind == datapath.FlowReset)
	switch e.Kind {
	case datapath.FlowDropped:
		r.Kind = flow.KindDrop
		r.Verdict = flow.Dropped
		r.Reason = e.Reason
		forged := e.Reason == datapath.DropSpoofedAddress || !e.Source.IsValid()
		if forged && !e.Ingress && !e.SourceIdentity.Reserved() {
			r.Source.Identity, r.Source.Who = e.SourceIdentity, c.names.localSender(e.SourceIdentity)
		}
	case datapath.FlowVerdict:
		c.setVerdict(r, e)
	default:
		r.Kind, r.Event = flow.KindConnection, connectionEvents[e.Kind]
		if e.Redirected {
			r.Verdict = flow.Redirected
		}
	}
	if e.Redirected && !e.Ingress && r.Destination.WorkloadKind != flow.ServiceKind &&
		(e.Kind == datapath.FlowOpened || e.Kind == datapath.FlowVerdict) {
		c.redirects.learn(r)
	}
	if e.Redirected && e.Kind == datapath.FlowOpened && r.Destination.WorkloadKind == flow.ServiceKind {
		c.upstreams.learnDial(r)
	}
	c.nameClusterIP(r) // after the policies have been looked up, which see an external host
	if e.Kind == datapath.FlowVerdict {
		c.names.backends.nameDenied(c.names.directory, r)
	}
	c.batch = c.attempts.add(c.batch, r, e, c.names.now)
}

func (c *Collector) nameClusterIP(r *flow.Record) {
	if c.cfg.Node.Chained {
		c.clusterIPs.complete(&c.names, r)
	}
}

func (c *Collector) betweenAgents(e *datapath.FlowEvent) bool {
	isNode := func(n identity.Number) bool { return n == identity.Host || n == identity.RemoteNode }
	// If its start was not seen, a connection may be reversed.
	return isNode(e.SourceIdentity) && isNode(e.DestinationIdentity) &&
		(slices.Contains(c.cfg.AgentPorts, e.Destination.Port()) || slices.Contains(c.cfg.AgentPorts, e.Source.Port()))
}

// observed returns a record with the fields that all kinds of events share.
func (c *Collector) observed(e *datapath.FlowEvent) *flow.Record {
	ns := &c.names
	protocol := policy.Protocol(e.Protocol)
	r := &flow.Record{
		Time: e.Time, Verdict: flow.Forwarded, Direction: flow.Egress, Protocol: protocolName(protocol),
		Total: flow.Counts(e.Total), Added: flow.Counts(e.Added), Flags: e.Flags, ReplyFlags: e.ReplyFlags,
		Encrypted:     e.Encrypted,
		Authenticated: e.Authenticated,
		Overdue:       e.Overdue,
		Moved:         e.Moved,
	}
	if e.Ingress {
		r.Direction = flow.Ingress
	}
	began := e.Began
	if began.IsZero() {
		began = e.Time
	}
	r.Source = ns.end(e.Source, e.SourceIdentity, began)
	service := ns.serviceAt(e.Service, protocol)
	if service != nil {
		r.Service = service.service
	}
	if service != nil && e.Service == e.Destination {
		r.Destination = service.end()
	} else {
		r.Destination = ns.end(e.Destination, e.DestinationIdentity, began)
		ns.addNames(r)
		c.realIPs.complete(ns.directory, r)
	}
	if protocol == policy.ICMP || protocol == policy.ICMPv6 {
		r.ICMP = &flow.ICMP{Type: e.ICMPType, Code: e.ICMPCode, ID: r.Source.Port}
		r.Source.Port = 0
		r.Destination.Port = 0
	}
	return r
}

func (c *Collector) setVerdict(r *flow.Record, e *datapath.FlowEvent) {
	var denial policy.Denial
	r.Kind = flow.KindPolicy
	switch {
	case e.Verdict == datapath.PolicyDenied:
		r.Verdict = flow.Dropped
		r.Reason = datapath.DropPolicy
		denial = policy.Dropped
	case e.Verdict == datapath.PolicyAudited:
		r.Verdict = flow.Audited
		denial = policy.WouldDrop
	case e.Redirected:
		r.Verdict = flow.Redirected
	}
	to := r.Destination
	if r.ICMP != nil {
		to.Port = uint16(r.ICMP.Type) // as in policies
	}
	r.Policies = c.verdicts.deciding(r, to, policy.Protocol(e.Protocol), denial)
}

func protocolName(p policy.Protocol) string {
	switch p {
	case policy.TCP:
		return "TCP"
	case policy.UDP:
		return "UDP"
	case policy.SCTP:
		return "SCTP"
	case policy.ICMP:
		return "ICMPv4"
	case policy.ICMPv6:
		return "ICMPv6"
	}
	return ""
}
