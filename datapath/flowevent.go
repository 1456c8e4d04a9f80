package datapath

import (
	"net/netip"
	"time"

	"causeway/identity"
)

// FlowKind is the type of a [FlowEvent].
type FlowKind uint8

// Kinds of flow events. Each end of a connection reports FlowOpened, then
// FlowEstablished if the destination responds with anything but a reset, any
// number of FlowUpdated, and FlowClosed or FlowReset. A connection whose first
// packet was not seen starts without FlowOpened.
const (
	FlowOpened FlowKind = iota + 1
	FlowEstablished
	// FlowUpdated carries counts that no other event has reported. It may follow
	// FlowClosed or FlowReset, for late packets.
	FlowUpdated
	// FlowClosed is also the end of an idle connection.
	FlowClosed
	FlowReset
	// FlowDropped is a packet, or a connect() call, that was dropped for a reason
	// other than a policy's verdict.
	FlowDropped
	// FlowVerdict is a policy's verdict on a connection attempt.
	FlowVerdict
	// FlowDNS is a UDP message to or from port 53, at the client pod's end. Messages
	// that a policy redirects to the DNS proxy are left out. It has no counts.
	FlowDNS
)

// PolicyVerdict is the verdict of a [FlowVerdict] event.
type PolicyVerdict uint8

// Policy verdicts. Audited traffic is forwarded, but a policy in audit mode
// denies it.
const (
	PolicyAllowed PolicyVerdict = iota + 1
	PolicyDenied
	PolicyAudited
)

// FlowCounts counts IP packets from a connection's source, and replies to it.
// Bytes include the IP and transport headers.
type FlowCounts struct {
	Packets, Bytes, ReplyPackets, ReplyBytes uint64
}

// FlowEvent is one observation at one end of a connection.
//
// An idle connection is reported as closed after 10 s for UDP and ICMP, 70 s for unanswered or
// half-closed TCP, and 15 minutes for other TCP. A TCP connection that was evicted, or is
// older than the recording, has no FlowOpened, and the end with the higher port is taken as
// its source. A GSO or GRO segment counts as one packet.
type FlowEvent struct {
	Time time.Time
	// Began is when this end first saw the connection, to a few milliseconds. For a
	// drop it equals Time.
	Began time.Time
	Kind  FlowKind
	// Ingress means that the event is from the destination's end, and not from the
	// source's. A connection between two pods of one node has events for both.
	Ingress bool
	// Protocol is an IP protocol number, or 0 for a drop that has none.
	Protocol uint8
	// ICMPType and ICMPCode are those of the first packet.
	ICMPType, ICMPCode uint8
	// Source opened the connection; for a drop, it sent the packet. Addresses are as
	// this cluster knows them, so they may be alias IPs. Both are invalid for a
	// dropped packet that is not IP. Both ports of an ICMP echo are its identifier.
	Source, Destination netip.AddrPort
	// An identity is 0 if the datapath does not know it.
	SourceIdentity, DestinationIdentity identity.Number
	// Service is the frontend that the source dialed, if it is known. It equals
	// Destination if no backend was chosen: the L7 proxy accepted the connection, or
	// the Service has no backend. At the destination's end, it is only known for
	// node ports and external IPs, and for sources on the same node.
	Service netip.AddrPort
	// Total counts the connection so far. Added is the part of it that no earlier
	// event of this end has reported. For a drop, both count the dropped packet.
	Total, Added FlowCounts
	// Flags and ReplyFlags accumulate the TCP flags in each direction.
	Flags, ReplyFlags uint8
	// Encrypted means that the connection uses WireGuard between the nodes.
	Encrypted bool
	// Authenticated means that a rule of this end requires authentication, and that
	// a packet from the other end has passed the check. It is never set for a denial.
	Authenticated bool
	// Overdue means that an earlier event has reported the SYN as unanswered. That
	// is a FlowUpdated, 2 to 4 s after it.
	Overdue bool
	// Moved means that the SYN has gone on to another of the Service's backends, because
	// this one refused it or did not answer.
	Moved bool
	// Redirected means that this node's L7 or policy proxy handles the connection.
	Redirected bool
	// Reason is a Drop constant, for FlowDropped and for PolicyDenied.
	Reason  string
	Verdict PolicyVerdict
	// DNS is the start of a FlowDNS event's message, at most 512 bytes. It is valid
	// only as long as the batch. Response means that the pod has received it.
	DNS      []byte
	Response bool
}
