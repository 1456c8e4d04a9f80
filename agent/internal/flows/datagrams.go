package flows

import (
	"net/netip"
	"time"

	"causeway/datapath"
	"causeway/policy"
)

// replyWait is how long after a UDP flow has ended a datagram from its destination
// is still a reply. It is Linux's nf_conntrack_udp_timeout_stream.
const replyWait = 2 * time.Minute

// datagrams remembers the UDP flows that have ended. The datapath forgets one after
// 10 s, and then takes a late reply for a new flow from the server to the client's
// ephemeral port.
type datagrams struct {
	ended cache[datagramKey, endedFlow]
}

type datagramKey struct {
	source, destination netip.AddrPort
	ingress             bool
}

type endedFlow struct {
	at      time.Time
	service netip.AddrPort
}

// orient turns the event of a late reply around, so that it updates its flow.
func (d *datagrams) orient(e *datapath.FlowEvent) {
	const dnsPort = 53 // Queries would evict all else, and their replies are not late.
	if _, connection := connectionEvents[e.Kind]; !connection || policy.Protocol(e.Protocol) != policy.UDP ||
		e.Destination.Port() == dnsPort {
		return
	}
	old, ok := d.ended.get(datagramKey{e.Destination, e.Source, !e.Ingress})
	if ok && e.Began.Sub(old.at) < replyWait {
		e.Source, e.Destination, e.Ingress, e.Service = e.Destination, e.Source, !e.Ingress, old.service
		e.SourceIdentity, e.DestinationIdentity = e.DestinationIdentity, e.SourceIdentity
		e.Total, e.Added = reversed(e.Total), reversed(e.Added)
		if e.Kind != datapath.FlowClosed {
			e.Kind = datapath.FlowUpdated
		}
	}
	if e.Kind == datapath.FlowClosed {
		d.ended.put(datagramKey{e.Source, e.Destination, e.Ingress}, endedFlow{e.Time, e.Service})
	}
}

func reversed(c datapath.FlowCounts) datapath.FlowCounts {
	return datapath.FlowCounts{Packets: c.ReplyPackets, Bytes: c.ReplyBytes, ReplyPackets: c.Packets, ReplyBytes: c.Bytes}
}
