package api

import (
	"context"
	"net/url"
	"time"

	"causeway/observe/flow"
)

// PathHistory returns a History: GET [?scope=SCOPE][&since=DURATION][&service=NAMESPACE/NAME].
const PathHistory = "/v1/events"

// EventKind says what happened. Later releases may add kinds.
type EventKind string

// The kinds of events.
const (
	EventPeerLost     EventKind = "peer-lost"
	EventPeerReturned EventKind = "peer-returned"
	EventNodeLost     EventKind = "node-lost"
	EventNodeReturned EventKind = "node-returned"
	// EventDrained and EventUndrained concern Node if it is set, and otherwise the cluster.
	EventDrained   EventKind = "drained"
	EventUndrained EventKind = "undrained"
	// EventUpgrading means that the cluster's nodes run several versions, and
	// EventUpgraded that they run one again. A rollback has the same events.
	EventUpgrading EventKind = "upgrading"
	EventUpgraded  EventKind = "upgraded"
	// EventFailover means that a cluster can no longer serve a Service, and others do.
	EventFailover EventKind = "failover"
	// EventServiceDown means that no cluster can.
	EventServiceDown EventKind = "service-down"
	// EventRecovered ends a failover or an outage.
	EventRecovered EventKind = "recovered"
	// EventUnknown means that a proxy's finding has had neither a confirmation nor successes
	// that end it. It is dated from the last requests that the finding was based on.
	EventUnknown EventKind = "unknown"
	// EventMoved is any other change of a Service's clusters, for example by a drain.
	EventMoved EventKind = "moved"
	// EventFlapping replaces the events of a subject that keeps changing, until it settles.
	EventFlapping EventKind = "flapping"
	// EventEtcdLost and EventEtcdReturned concern the cluster's own etcd.
	EventEtcdLost     EventKind = "etcd-lost"
	EventEtcdReturned EventKind = "etcd-returned"
	// These follow [GatewayCertificate.StateAt].
	EventCertificateExpiring EventKind = "certificate-expiring"
	EventCertificateExpired  EventKind = "certificate-expired"
	EventCertificateRenewed  EventKind = "certificate-renewed"
)

// Event is a change in the mesh, as one cluster saw it.
type Event struct {
	// At is when the change began, by the clock of the node that saw it first.
	At   time.Time `json:"at"`
	Kind EventKind `json:"kind"`
	// Cluster is the one that saw it. For a Service, it is the clients' cluster.
	Cluster string `json:"cluster"`

	// At most one of Peer, Node, Service and Certificate is set. Without any, the subject
	// is Cluster.
	Peer string `json:"peer,omitempty"`
	Node string `json:"node,omitempty"`
	// Service is NAMESPACE/NAME, as in GlobalService.
	Service string `json:"service,omitempty"`
	// Import is the name of the ServiceImport, if Service is derived from one.
	Import string `json:"import,omitempty"`
	// Certificate is a [UsedCertificate.Title], and Expires the end of its validity.
	Certificate string    `json:"certificate,omitempty"`
	Expires     time.Time `json:"expires,omitzero"`

	// To lists the clusters that get a Service's new connections, or an upgrade's versions.
	To []string `json:"to,omitempty"`
	// Lost lists the clusters that should serve a Service, but cannot.
	Lost []LostCluster `json:"lost,omitempty"`
	// Reason is a short phrase that the other fields do not imply.
	Reason string `json:"reason,omitempty"`
	// Lasted is the length of the outage that the event ends, in seconds.
	Lasted int64 `json:"lastedSeconds,omitempty"`
	// ByProxy is true if only a node's L7 proxy saw the change.
	ByProxy bool `json:"byProxy,omitempty"`
	// Removed is true for an outage that no event ends, because its Service or peer was removed.
	Removed bool `json:"removed,omitempty"`
	// Late is true if the change happened before At, while the agent was not running.
	Late bool `json:"late,omitempty"`
	// OnlyAt names the one node that saw the change, if others of its cluster did not.
	// In a cluster's status, it can list several.
	OnlyAt string `json:"onlyAt,omitempty"`

	// Message is the result of [Event.Describe].
	Message string `json:"message,omitempty"`
}

// Trouble reports whether the event begins or continues an outage.
func (e Event) Trouble() bool {
	switch e.Kind {
	case EventPeerLost, EventNodeLost, EventFailover, EventServiceDown, EventFlapping, EventEtcdLost,
		EventCertificateExpiring, EventCertificateExpired:
		return true
	}
	return false
}

// Warns reports whether the event is a reason for concern, although clients may not fail.
func (e Event) Warns() bool {
	switch e.Kind {
	case EventFailover, EventFlapping, EventUnknown, EventCertificateExpiring:
		return true
	}
	return false
}

// LostCluster says why a cluster does not serve a Service.
type LostCluster struct {
	Cluster string `json:"cluster"`
	// Why is one of the Lost constants.
	Why string `json:"why"`
}

// Reasons of a LostCluster.
const (
	// LostUnreachable is a cluster that is unreachable as a whole.
	LostUnreachable = "unreachable"
	// LostNodes means that the nodes of its backends are down or unreachable.
	LostNodes = "nodes-down"
	// LostNotReady means that it has no ready backend.
	LostNotReady = "not-ready"
	// LostFailing means that its ready backends fail requests or health checks.
	LostFailing = "failing"
	// LostDrained means that the cluster, or the nodes of its backends, are drained.
	LostDrained = "drained"
)

// HistoryQuery selects events. The zero value selects all of the mesh.
type HistoryQuery struct {
	Scope flow.Scope
	// Since is the age of the oldest event.
	Since time.Duration
	// Service, as NAMESPACE/NAME, leaves out other Services, except the ServiceImport of
	// that name. The events of peers, nodes and clusters stay, because they explain a Service's.
	Service string
}

// History is what the agents remember of recent changes. It is best-effort.
type History struct {
	// Events are sorted, oldest first.
	Events []Event `json:"events"`
	// Missing lists the clusters, as "CLUSTER/", and the nodes that did not respond.
	Missing []flow.NodeState `json:"missing,omitempty"`
}

// History returns recent events.
func (c *Client) History(ctx context.Context, q HistoryQuery) (*History, error) {
	query := url.Values{"scope": {string(q.Scope)}, "since": {q.Since.String()}, "service": {q.Service}}
	return get[*History](ctx, c, PathHistory+"?"+query.Encode())
}
