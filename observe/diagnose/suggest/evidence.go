package suggest

import (
	"net/http"
	"slices"
	"strings"

	"causeway/lb/outcome"
	"causeway/observe/flow"
)

// evidence is what records say about an edge, as a set of bits. The records of
// both ends and of all connections are combined with OR, so they need no joining.
type evidence uint16

const (
	// worked means that the destination accepted a connection, or got a datagram.
	worked evidence = 1 << iota
	// sent means that a datagram left its source, or that a policy's proxy accepted
	// a connection. It has worked unless another record says that it was stopped.
	sent
	unanswered
	refused
	// dropped is for a reason other than policy.
	dropped
	denied
	// proxied means that an existing policy has L7 rules for the edge. Those have
	// allowed a request or query if served is set, and denied one if deniedAtL7 is.
	proxied
	served
	deniedAtL7
	// balanced means that the L7 proxy has accepted connections to a Service. It
	// accepts all, so only its requests and its own connections show what works.
	balanced
	// opened means that it is known which end is the client.
	opened
	dnsQuery
)

func (e evidence) has(any evidence) bool { return e&any != 0 }

// TCP flags.
const syn, rst, ack = 0x02, 0x04, 0x10

const dnsPort = 53

// evidenceOf returns what one record says. A connection that is reset later, or
// whose requests fail, has still needed a rule, so only some failures count.
func evidenceOf(r *flow.Record) evidence {
	switch failure := r.Failure(); {
	case r.Proxied:
		return 0 // Policies apply to the two legs, which have records of their own.
	case r.Kind == flow.KindDrop && failure != "", failure == outcome.FailureNoBackend:
		return dropped
	case failure == outcome.FailureDenied && r.Request != nil && r.Verdict != flow.Dropped &&
		r.Request.Local != "denied by policy" && r.Request.Local != "source not allowed":
		return requestEvidence(r) // A route's filter, such as a rate limit, is no network policy.
	case failure == outcome.FailureDenied && (r.Request != nil || r.DNS != nil):
		return denied | deniedAtL7 | proxied
	case failure == outcome.FailureDenied:
		return denied
	case failure == outcome.FailureRefused:
		return refused | opened
	case r.Request != nil:
		return requestEvidence(r)
	case r.DNS != nil && failure != "":
		return dnsQuery | served | opened | unanswered
	case r.DNS != nil:
		return dnsQuery | served | opened | worked
	case r.Kind == flow.KindPolicy:
		return unanswered // That one end's policy has allowed it says nothing of the other end.
	case r.Kind != flow.KindConnection || r.Verdict == flow.Dropped:
		return 0
	case r.Verdict == flow.Redirected && whoOf(r.Destination).WorkloadKind == flow.ServiceKind:
		return balanced | opened
	case r.Verdict == flow.Redirected:
		return sent | proxied | opened
	case r.Protocol == "TCP":
		return tcpEvidence(r)
	}
	return datagramEvidence(r)
}

func tcpEvidence(r *flow.Record) evidence {
	switch {
	case r.ReplyFlags&syn != 0, r.Flags&(syn|ack) == syn|ack && r.ReplyFlags == 0: // Replies may bypass the node.
		return worked | opened
	case r.Flags&syn != 0 && r.ReplyFlags&rst != 0:
		return refused | opened
	case r.ReplyFlags&rst != 0 && r.Total.ReplyPackets == 1:
		return refused // Hubble's format has only the flags of the reset.
	case r.Flags&syn != 0:
		return unanswered | opened
	case r.Total.Packets > 0 && r.Total.ReplyPackets > 0 && (r.Flags|r.ReplyFlags)&rst == 0:
		return worked // It is older than the node's records. A stray packet gets a reset.
	}
	return 0
}

func datagramEvidence(r *flow.Record) evidence {
	switch {
	case r.Event == flow.Established || (r.Total.Packets > 0 && r.Total.ReplyPackets > 0):
		return worked | opened
	case r.Total.ReplyPackets > 0:
		return 0 // a reply to nothing that is known
	case r.Protocol != "UDP" || r.Destination.Port == dnsPort:
		return unanswered
	case !isPod(whoOf(r.Destination)) || (r.Direction == flow.Ingress && recordedAt(r, r.Destination)):
		return worked // Protocols such as StatsD and syslog have no replies.
	}
	return sent
}

// proxyStatuses may be a proxy's own response, which Hubble's format does not tell
// from a backend's.
var proxyStatuses = []int{
	0, http.StatusForbidden, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout,
}

// requestEvidence counts any response of a backend as success, also an error: the
// request has reached the application.
func requestEvidence(r *flow.Record) (e evidence) {
	q := r.Request
	if q.Status != http.StatusForbidden {
		e = served
	}
	// Other proxies do not connect as the record's source.
	direct := viaGateway(r) || (r.Direction == flow.Egress && isPod(whoOf(r.Source)) && recordedAt(r, r.Source))
	if direct && q.Local == "" && !slices.Contains(proxyStatuses, q.Status) &&
		whoOf(r.Destination).WorkloadKind != flow.ServiceKind {
		e |= worked | opened
	}
	return e
}

// viaGateway reports whether a record is a gateway's. It has the original client as
// its source, but the backend's policies see the gateway.
func viaGateway(r *flow.Record) bool {
	return r.Request != nil && r.Direction == flow.Ingress && r.Request.Parent != "" &&
		!strings.HasPrefix(r.Request.Parent, flow.ServiceKind+"/")
}

// recordedAt reports whether an end's node made the record, or is not known.
func recordedAt(r *flow.Record, end flow.End) bool {
	who := whoOf(end)
	return who.Node == "" || r.Node == who.Cluster+"/"+who.Node
}
