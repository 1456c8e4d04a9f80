// Package hubble presents flow records as Hubble's flows, and serves Hubble's
// gRPC API from a [flow.Observer].
//
// It imports only the generated API packages of Cilium. Messages are built when
// they are sent, so records stay small and independent of Hubble's schema.
package hubble

import (
	"iter"

	flowpb "github.com/cilium/cilium/api/v1/flow"

	"causeway/observe/flow"
)

// Cilium's monitor event types and trace subtypes. The hubble CLI selects its
// wording by them.
const (
	typeDrop   = 1
	typeTrace  = 4
	typePolicy = 5
	typeL7     = 129

	toEndpoint   = 0
	toProxy      = 1
	fromEndpoint = 5
)

// TCP flags, as in the header.
const (
	FIN uint8 = 1 << iota
	SYN
	RST
	PSH
	ACK
	urg
	ece
	cwr
)

// Event is one Hubble flow of a record. Only [Event.Flow] and [Event.Response]
// allocate, so metrics and filters can inspect every event.
type Event struct {
	Record *flow.Record
	// Reply is set if the flow goes from the record's destination to its source.
	Reply bool
	// second is set for a response, and for the drop that follows a denial.
	second bool
}

// Events returns the flows of a record. As in Hubble, a request or DNS query is
// followed by its response, and a denial by a drop.
// A connection's event is a trace flow: from-endpoint, to-endpoint or to-proxy. A verdict is a
// policy-verdict flow, of the type L3-L4 if it allows.
func Events(r *flow.Record) iter.Seq[Event] {
	return func(yield func(Event) bool) {
		if !yield(Event{Record: r, Reply: fromDestination(r)}) {
			return
		}
		switch {
		case r.Request != nil && r.Request.Status != 0, r.DNS != nil && r.DNS.RCode != "":
			yield(Event{Record: r, Reply: true, second: true})
		case r.Kind == flow.KindPolicy && r.Verdict == flow.Dropped:
			yield(Event{Record: r, second: true})
		}
	}
}

// fromDestination reports whether the destination caused a connection's event.
func fromDestination(r *flow.Record) bool {
	if r.Kind != flow.KindConnection {
		return false
	}
	onlyInReplies := r.ReplyFlags &^ r.Flags
	return r.Event == flow.Established ||
		(r.Event == flow.Closed && onlyInReplies&FIN != 0) ||
		(r.Event == flow.Reset && onlyInReplies&RST != 0)
}

// Source returns the sender, which for a reply is the record's destination. Its
// Who is never nil.
func (e Event) Source() flow.End { return e.end(e.Reply) }

// Destination returns the receiver. Its Who is never nil.
func (e Event) Destination() flow.End { return e.end(!e.Reply) }

var nobody flow.Who

func (e Event) end(destination bool) flow.End {
	end := e.Record.Source
	if destination {
		end = e.Record.Destination
	}
	if end.Who == nil {
		end.Who = &nobody
	}
	return end
}

// Verdict returns Hubble's verdict. Replies are forwarded, even the response to
// a denied request and the proxy's packets on a redirected connection.
func (e Event) Verdict() flowpb.Verdict {
	if e.Reply {
		return flowpb.Verdict_FORWARDED
	}
	return verdicts[e.Record.Verdict]
}

var verdicts = map[flow.Verdict]flowpb.Verdict{
	flow.Forwarded:  flowpb.Verdict_FORWARDED,
	flow.Dropped:    flowpb.Verdict_DROPPED,
	flow.Audited:    flowpb.Verdict_AUDIT,
	flow.Redirected: flowpb.Verdict_REDIRECTED,
}

// Direction returns the connection's direction, also for a reply.
func (e Event) Direction() flowpb.TrafficDirection { return directions[e.Record.Direction] }

var directions = map[flow.Direction]flowpb.TrafficDirection{
	flow.Egress:  flowpb.TrafficDirection_EGRESS,
	flow.Ingress: flowpb.TrafficDirection_INGRESS,
}

// DropReason returns the closest of Hubble's reasons for a dropped flow.
func (e Event) DropReason() flowpb.DropReason {
	switch r := e.Record; {
	case e.Verdict() != flowpb.Verdict_DROPPED:
		return flowpb.DropReason_DROP_REASON_UNKNOWN
	case r.Kind == flow.KindPolicy, r.Reason == "" && r.Kind != flow.KindDrop:
		return flowpb.DropReason_POLICY_DENIED
	default:
		return DropReason(r.Reason)
	}
}

func (e Event) eventType() (kind, subtype int32) {
	switch r := e.Record; {
	case r.Request != nil || r.DNS != nil:
		return typeL7, 0
	case r.Kind == flow.KindPolicy && !e.second:
		return typePolicy, 0
	case r.Verdict == flow.Dropped && !e.Reply:
		return typeDrop, int32(e.DropReason())
	case r.Verdict == flow.Redirected && !e.Reply:
		return typeTrace, toProxy
	case (r.Direction == flow.Ingress) != e.Reply:
		return typeTrace, toEndpoint
	}
	return typeTrace, fromEndpoint
}

// Type returns the type and subtype labels of hubble_flows_processed_total.
func (e Event) Type() (name, subtype string) {
	switch kind, point := e.eventType(); {
	case kind == typeL7:
		return "L7", e.Protocol()
	case kind == typePolicy:
		return "PolicyVerdict", ""
	case kind == typeDrop:
		return "Drop", ""
	case point == toProxy:
		return "Trace", "to-proxy"
	case point == toEndpoint:
		return "Trace", "to-endpoint"
	}
	return "Trace", "from-endpoint"
}

// Protocol returns the protocol label of Hubble's metrics.
func (e Event) Protocol() string {
	switch r := e.Record; {
	case r.Request != nil:
		return "HTTP"
	case r.DNS != nil:
		return "DNS"
	case r.Protocol == "":
		return "Unknown flow"
	default:
		return r.Protocol
	}
}

// TCPFlags returns the flags of the packet that caused the event. A record has
// the union of all packets' flags, which would show SYN on every flow.
func (e Event) TCPFlags() uint8 {
	r := e.Record
	flags := r.Flags
	if e.Reply {
		flags = r.ReplyFlags
	}
	switch {
	case r.Protocol != "TCP" || r.Request != nil || r.DNS != nil:
		return 0
	case r.Kind != flow.KindConnection:
		return flags
	case r.Event == flow.Opened && flags&SYN != 0:
		return SYN
	case r.Event == flow.Established && flags&SYN != 0:
		return SYN | ACK
	case r.Event == flow.Closed && flags&FIN != 0:
		return FIN | flags&ACK
	case r.Event == flow.Reset:
		return RST | flags&ACK
	case r.Event == flow.Closed: // by a timeout
		return 0
	}
	return flags & (ACK | PSH)
}

// HTTPProtocol returns Hubble's name for the protocol of a request.
func HTTPProtocol(r *flow.Request) string {
	switch r.Protocol {
	case "http/2", "grpc":
		return "HTTP/2"
	case "http/1.0":
		return "HTTP/1.0"
	}
	return "HTTP/1.1"
}

// ICMP returns the type and code of an ICMP flow. A record describes the first
// message, so a reply to an echo request gets the echo reply's type.
func (e Event) ICMP() (kind, code uint32) {
	switch m := e.Record.ICMP; {
	case m == nil:
		return 0, 0
	case e.Reply && e.Record.Protocol == "ICMPv4" && m.Type == 8:
		return 0, 0
	case e.Reply && e.Record.Protocol == "ICMPv6" && m.Type == 128:
		return 129, 0
	default:
		return uint32(m.Type), uint32(m.Code)
	}
}
