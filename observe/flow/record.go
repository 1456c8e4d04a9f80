// Package flow defines flow records, and filters, buffers, joins and aggregates
// them.
//
// Each node records what its own datapath and proxies see. Everything that shows
// flows reads them through an [Observer]. The package does no I/O, and must not
// depend on the agent, the kernel or Hubble's types.
package flow

import (
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/lb"
)

// Kind is what a record describes.
type Kind string

// Kinds of records.
const (
	// KindConnection is a change of a TCP connection, or of a UDP or ICMP flow.
	KindConnection Kind = "connection"
	// KindDrop is a packet that the datapath dropped for a reason other than policy.
	KindDrop Kind = "drop"
	// KindPolicy is a policy's verdict on a new connection.
	KindPolicy Kind = "policy"
	KindDNS    Kind = "dns"
	// KindRequest is a completed HTTP or gRPC request.
	KindRequest Kind = "request"
)

// Event is the change that a connection's record reports.
type Event string

// Events of a connection.
const (
	Opened Event = "opened"
	// Established is the first packet from the destination.
	Established Event = "established"
	// Updated reports the counts of a long-lived connection.
	Updated Event = "updated"
	Closed  Event = "closed"
	Reset   Event = "reset"
)

// Verdict is what happened to the traffic.
type Verdict string

// Verdicts. Audited traffic is forwarded, but a policy in audit mode denies it.
const (
	Forwarded  Verdict = "forwarded"
	Dropped    Verdict = "dropped"
	Audited    Verdict = "audited"
	Redirected Verdict = "redirected" // to the L7 proxy
)

// Direction is the end at which a node has seen the traffic.
type Direction string

// Egress is the source's end, and Ingress the destination's.
const (
	Egress  Direction = "egress"
	Ingress Direction = "ingress"
)

// Record is one observation by one node. It and what it points to are immutable.
type Record struct {
	Time time.Time `json:"time"`
	// Node is CLUSTER/NODE. Sequence numbers its records since the agent started.
	Node      string    `json:"node"`
	Sequence  uint64    `json:"sequence"`
	Kind      Kind      `json:"kind"`
	Event     Event     `json:"event,omitempty"`
	Verdict   Verdict   `json:"verdict"`
	Direction Direction `json:"direction,omitempty"`
	// Protocol is TCP, UDP, SCTP, ICMPv4 or ICMPv6, or empty if it is unknown.
	Protocol string `json:"protocol,omitempty"`
	// Source is the end that opened the connection.
	Source      End `json:"source"`
	Destination End `json:"destination"`
	// Service is what the source dialed, if that was a Service.
	Service *Service `json:"service,omitempty"`
	// Total counts the connection or request so far. Added is the part of it that
	// no earlier record of this end has reported.
	Total Counts `json:"total,omitzero"`
	Added Counts `json:"added,omitzero"`
	// Flags and ReplyFlags accumulate the TCP flags in each direction.
	Flags      uint8 `json:"flags,omitempty"`
	ReplyFlags uint8 `json:"replyFlags,omitempty"`
	ICMP       *ICMP `json:"icmp,omitempty"`
	Encrypted  bool  `json:"encrypted,omitempty"`
	// Authenticated means that a policy at the recording end requires
	// authentication, and that the node has verified the other end's identity.
	// It is never cleared, and never set on drops, requests or the client's leg to an egress
	// proxy.
	Authenticated bool `json:"authenticated,omitempty"`
	// Overdue means that an earlier record of this end has reported the connection
	// as unanswered.
	Overdue bool `json:"overdue,omitempty"`
	// Moved means that this backend refused the SYN or did not answer it, and that the
	// source's node has sent it on to another of the Service's.
	Moved bool `json:"moved,omitempty"`
	// Repeat means that an earlier record has counted the client's connection, with
	// another backend or another dropped packet.
	Repeat bool `json:"repeat,omitempty"`
	// Proxied marks a proxy's one record of a connection that it forwards without
	// reading requests. The datapath records the two legs.
	Proxied bool `json:"proxied,omitempty"`
	// Reason is a drop reason, as in "clustermesh bpf drops".
	Reason string `json:"reason,omitempty"`
	// Detail explains Reason or Request.Local, for example with a TLS error. It
	// varies between records, so it is no grouping key or metric label.
	Detail string `json:"detail,omitempty"`
	// Policies decided the verdict. For a default deny, they isolate the pod.
	// An allowed request names every policy whose L7 rules apply to its connection.
	Policies []Policy `json:"policies,omitempty"`
	Request  *Request `json:"request,omitempty"`
	DNS      *DNS     `json:"dns,omitempty"`
}

// ICMP describes the first message of an ICMP flow, whose ends have no ports.
type ICMP struct {
	Type uint8 `json:"type"`
	Code uint8 `json:"code"`
	// ID is the identifier of an echo.
	ID uint16 `json:"id,omitempty"`
}

// End is one end of a connection.
// The client's port is absent from requests and queries that a policy redirected, and if a
// trusted proxy named the client.
type End struct {
	// IP is as the observer's cluster knows it, so it may be an alias IP.
	IP       netip.Addr      `json:"ip,omitzero"`
	Port     uint16          `json:"port,omitempty"`
	Identity identity.Number `json:"identity"`
	// Who is never nil. Records of one pod share it.
	*Who
}

// Who describes a pod, a node, the gateway or an external host.
//
// It is resolved when the record is made. Until a node learns a new pod's IP, it has no Pod,
// nor a Node if the pod is routed by address. A restarted agent waits 5 s for a cluster's
// state, and then shows its pods as unknown or world.
type Who struct {
	Cluster   string `json:"cluster,omitempty"`
	Node      string `json:"node,omitempty"`
	Namespace string `json:"namespace,omitempty"`
	Pod       string `json:"pod,omitempty"`
	// Workload is the pod's owner, such as a Deployment. For others than pods, it
	// is the reserved identity's name: world, host, remote-node or ingress.
	// A pod without a controller takes it from its generated name, or else from the label
	// app.kubernetes.io/name, app, k8s-app or name, or else from its name without a suffix.
	Workload     string            `json:"workload,omitempty"`
	WorkloadKind string            `json:"workloadKind,omitempty"`
	Labels       map[string]string `json:"labels,omitempty"`
	// Locality is that of Node.
	Locality identity.Locality `json:"locality,omitzero"`
	// Real is the IP in the end's own cluster, if the record has an alias IP.
	Real netip.Addr `json:"realIP,omitzero"`
	// Names are DNS names that the other end has resolved to this IP.
	Names []string `json:"names,omitempty"`
	// Services are set for a destination whose node has denied traffic without knowing
	// what the client dialed. They are the shown names of those Services in Namespace
	// that have this port as a backend.
	// There are up to 16, and a peer sees only the shared ones.
	Services []string `json:"services,omitempty"`
	// Hint is set for a destination that is the real IP of a pod that has an alias
	// IP here, as in "the real IP of west/shop/cart-0; use 244.0.1.5".
	Hint string `json:"hint,omitempty"`
}

// ServiceKind is the WorkloadKind of a destination that is a Service's own IP,
// because the L7 proxy accepts its connections or it has no backend.
const ServiceKind = "Service"

// ClusterIPKind is the WorkloadKind of a cluster IP that kube-proxy or the primary
// CNI plugin translates after the source's record. Only the backend's node knows
// the pod. Workload is NAME.svc, so that a graph does not add the two ends' counts
// if the backends' workload has the Service's name.
const ClusterIPKind = "ClusterIP"

// RealIP returns the IP in the end's own cluster.
func (e End) RealIP() netip.Addr {
	if e.Who != nil && e.Real.IsValid() {
		return e.Real
	}
	return e.IP
}

// who tolerates decoded records, in which an empty Who has become nil.
func (e End) who() *Who {
	if e.Who == nil {
		return &nobody
	}
	return e.Who
}

var nobody Who

// Service is a Service as a client dialed it.
type Service struct {
	lb.Name
	// Import is the name of the ServiceImport, if Name is derived from one.
	Import  string         `json:"import,omitempty"`
	Address netip.AddrPort `json:"address,omitzero"`
	// Upstream marks a proxy's connection to a backend, which has no Address.
	Upstream bool `json:"upstream,omitempty"`
}

// Counts holds traffic from the source, and replies to it.
type Counts struct {
	Packets      uint64 `json:"packets,omitempty"`
	Bytes        uint64 `json:"bytes,omitempty"`
	ReplyPackets uint64 `json:"replyPackets,omitempty"`
	ReplyBytes   uint64 `json:"replyBytes,omitempty"`
}

// Policy identifies a network policy.
type Policy struct {
	Cluster   string `json:"cluster,omitempty"`
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
}

// Request is an HTTP or gRPC request with its response. It has no query string
// and no headers, which may hold credentials.
// Paths are cut at 512 bytes and hosts at 255, and bytes that are not printable ASCII are
// percent-encoded.
type Request struct {
	// Protocol is http/1.1, http/2 or grpc.
	Protocol string `json:"protocol"`
	// TLS is set if the proxy terminated the client's TLS connection.
	TLS    bool   `json:"tls,omitempty"`
	Method string `json:"method,omitempty"`
	Host   string `json:"host,omitempty"`
	Path   string `json:"path,omitempty"`
	// Status is 0 if there was no response.
	Status  int           `json:"status"`
	GRPC    *int          `json:"grpc,omitempty"`
	Latency time.Duration `json:"latency"` // nanoseconds
	Retries int           `json:"retries,omitempty"`
	// Local is why the proxy itself responded.
	Local string `json:"local,omitempty"`
	// TraceID and Sampled come from the traceparent header.
	TraceID string `json:"traceID,omitempty"`
	Sampled bool   `json:"sampled,omitempty"`
	// Parent (a Gateway or Service) and Route are KIND/NAMESPACE/NAME.
	Parent string `json:"parent,omitempty"`
	Route  string `json:"route,omitempty"`
}

// DNS is a query with its response.
// It has up to 16 IPs and 4 CNAMEs, and the lowest TTL.
type DNS struct {
	Query string `json:"query"`
	Type  string `json:"type"`
	// RCode is a name such as NOERROR, or empty if there was no response.
	RCode  string       `json:"rcode,omitempty"`
	IPs    []netip.Addr `json:"ips,omitempty"`
	CNAMEs []string     `json:"cnames,omitempty"`
	TTL    uint32       `json:"ttl,omitempty"`
	// Unresolved is the Service of the mesh, by its shown NAMESPACE/NAME, for which
	// the response is NXDOMAIN. The record's Detail has the reason.
	Unresolved string `json:"unresolved,omitempty"`
}
