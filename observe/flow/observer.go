package flow

import (
	"context"
	"time"

	"causeway/lb/outcome"
)

// Observer reads the flows of one node, or of several. A node's buffer, the
// fan-out to other nodes and clusters, and the API client all implement it.
type Observer interface {
	// Observe calls yield with the matching records, oldest first, and with
	// notices. It returns at the end of the records, when yield fails, or when
	// ctx ends. An invalid query results in an error and no call. A slow yield
	// delays nobody else, and is told what it has missed.
	Observe(ctx context.Context, q Query, yield func(Item) error) error
	// Graph returns the traffic between workloads in the last window.
	Graph(ctx context.Context, scope Scope, window time.Duration) (Graph, error)
	// ServiceGraph returns a graph of the last [MaxWindow] that has Series in place
	// of Edges. service is NAMESPACE/NAME, with the derived name for an import.
	ServiceGraph(ctx context.Context, scope Scope, service string) (Graph, error)
	// Nodes returns the state of each node in the scope, responding or not.
	Nodes(ctx context.Context, scope Scope) ([]NodeState, error)
}

// Scope is whose records are read.
type Scope string

// Scopes. Of other clusters, Mesh includes only the records with one end in the
// reader's cluster.
const (
	Node    Scope = "node"
	Cluster Scope = "cluster"
	Mesh    Scope = "mesh"
)

// Query selects records.
type Query struct {
	Scope Scope `json:"scope,omitempty"` // Mesh if empty
	// A record must match one of Include, if there are any, and none of Exclude.
	Include []Filter `json:"include,omitempty"`
	Exclude []Filter `json:"exclude,omitempty"`
	// Last selects the latest matching records that are buffered, and First the
	// earliest. With neither, Follow starts now unless Since is set, and other
	// queries return all.
	Last  uint64    `json:"last,omitempty"`
	First uint64    `json:"first,omitempty"`
	Since time.Time `json:"since,omitzero"`
	Until time.Time `json:"until,omitzero"`
	// Follow continues with new records.
	Follow bool `json:"follow,omitempty"`
}

// Filter matches a record if each field that is set has a matching value. The
// semantics are those of Hubble's filters.
type Filter struct {
	Source      EndFilter `json:"source,omitzero"`
	Destination EndFilter `json:"destination,omitzero"`
	// Services are prefixes of NAMESPACE/NAME, in the forms that Pods has.
	Services   []string    `json:"services,omitempty"`
	Kinds      []Kind      `json:"kinds,omitempty"`
	Verdicts   []Verdict   `json:"verdicts,omitempty"`
	Directions []Direction `json:"directions,omitempty"`
	// Protocols are those of records, and http, grpc and dns, in any case.
	Protocols []string `json:"protocols,omitempty"`
	// Nodes are observers: NODE, CLUSTER/ or CLUSTER/NODE, with "*" as a wildcard.
	Nodes    []string `json:"nodes,omitempty"`
	Reasons  []string `json:"reasons,omitempty"`
	Policies []string `json:"policies,omitempty"` // [NAMESPACE/]NAME
	// Statuses are HTTP statuses or their prefixes, such as 404 and 5+.
	Statuses []string `json:"statuses,omitempty"`
	Methods  []string `json:"methods,omitempty"`
	// Paths and Queries, which are DNS names, are RE2 expressions.
	Paths    []string `json:"paths,omitempty"`
	Queries  []string `json:"queries,omitempty"`
	TraceIDs []string `json:"traceIDs,omitempty"`
	// Failures are kinds of [Record.Failure], or [AnyFailure].
	Failures []outcome.Failure `json:"failures,omitempty"`
	// Routes are a request's Route or Parent, as KIND/NAMESPACE/NAME.
	Routes []string `json:"routes,omitempty"`
}

// EndFilter is the part of a [Filter] for one end.
type EndFilter struct {
	Clusters []string `json:"clusters,omitempty"`
	// Pods are "NAMESPACE/", "NAMESPACE/PREFIX" or "/PREFIX".
	Pods []string `json:"pods,omitempty"`
	// Workloads are NAME, KIND/NAME or KIND/.
	Workloads []string `json:"workloads,omitempty"`
	// Labels are Kubernetes label selectors.
	Labels     []string `json:"labels,omitempty"`
	Identities []uint32 `json:"identities,omitempty"`
	// IPs are addresses or CIDRs.
	IPs   []string `json:"ips,omitempty"`
	Ports []uint16 `json:"ports,omitempty"`
	// Names are DNS names, with "*" as a wildcard.
	Names []string `json:"names,omitempty"`
}

// Item is an element of a stream. Exactly one field is set.
type Item struct {
	Record *Record `json:"record,omitempty"`
	Lost   *Lost   `json:"lost,omitempty"`
	// Nodes lists nodes when they first respond, stop responding, or return.
	Nodes []NodeState `json:"nodes,omitempty"`
}

// Lost reports records that a reader will not get.
type Lost struct {
	Node  string `json:"node"`
	Count uint64 `json:"count"`
	// Where is "kernel", "proxy" or "reader".
	Where string `json:"where"`
}

// NodeState describes a node's buffer, or why the node has not responded.
type NodeState struct {
	// Node is CLUSTER/NODE, or CLUSTER/ for a whole cluster that has not responded.
	Node  string `json:"node"`
	Error string `json:"error,omitempty"`

	Version  string    `json:"version,omitempty"`
	Started  time.Time `json:"started,omitzero"`
	Buffered uint64    `json:"buffered,omitempty"`
	Capacity uint64    `json:"capacity,omitempty"`
	Seen     uint64    `json:"seen,omitempty"`
	Lost     uint64    `json:"lost,omitempty"`
	// Complete is the time since which no record was lost or overwritten.
	Complete time.Time `json:"complete,omitzero"`
	// FailuresComplete is the same for drops and failures, which have a buffer of
	// their own. It is zero for agents without one. See [NodeState.Reach].
	FailuresComplete time.Time `json:"failuresComplete,omitzero"`
	// Rate is records per second over the last minute.
	Rate float64 `json:"rate,omitempty"`
}

// Graph is the traffic between workloads. Traffic that both ends have seen
// counts once.
type Graph struct {
	// Window is the time that the counts cover, in nanoseconds.
	Window time.Duration `json:"window"`
	Edges  []Edge        `json:"edges"`
	// Omitted counts the edges beyond the limit, and Missing lists the nodes and
	// clusters that have not responded.
	Omitted int         `json:"omitted,omitempty"`
	Missing []NodeState `json:"missing,omitempty"`
	// Lost is a lower bound of the events that this cluster's nodes lost in the
	// window. The edges do not count them.
	Lost uint64 `json:"lost,omitempty"`
	// Series and Restarted are set only by [ServiceGraph]. Restarted lists the nodes
	// whose agents started within the window, and so lack its beginning.
	Series    []Series    `json:"series,omitempty"`
	Restarted []NodeState `json:"restarted,omitempty"`
}

// Vertex is a workload, or one of the reserved identities.
type Vertex struct {
	Cluster   string `json:"cluster,omitempty"`
	Namespace string `json:"namespace,omitempty"`
	Workload  string `json:"workload"`
	// Host is the DNS name of an external destination, whose Workload is "world".
	// It is empty if the name is unknown, or if the node counts too many names.
	Host string `json:"host,omitempty"`
	// Kind is set only for a gateway: the kind of its routes' parent, such as Gateway
	// or Ingress. Namespace and Workload are then that object's namespace and name.
	Kind string `json:"kind,omitempty"`
}

// EdgeKey identifies an edge.
type EdgeKey struct {
	From     Vertex `json:"from"`
	To       Vertex `json:"to"`
	Service  string `json:"service,omitempty"` // NAMESPACE/NAME
	Protocol string `json:"protocol,omitempty"`
	Port     uint16 `json:"port,omitempty"`
	// Gateway and Route (KIND/NAMESPACE/NAME) are set for requests that passed a
	// gateway, or matched a route. See [Graph.Hops].
	Gateway Vertex `json:"gateway,omitzero"`
	Route   string `json:"route,omitempty"`
}

// Edge is the traffic from one workload to a port of another.
type Edge struct {
	EdgeKey
	Tally
	// Egress and Ingress are what the nodes at each end have counted. From them
	// [MergeGraphs] computes the Tally, in which shared traffic counts once.
	Egress  Tally `json:"egress,omitzero"`
	Ingress Tally `json:"ingress,omitzero"`
}

// Tally holds the counters of an edge. See [Record.Count] for what counts.
type Tally struct {
	Counts
	Connections uint64 `json:"connections,omitempty"`
	Requests    uint64 `json:"requests,omitempty"`
	// Carriers are connections whose requests count in their place. Only [MergeGraphs]
	// sets them, where a policy's proxy reads the requests.
	Carriers uint64 `json:"carriers,omitempty"`
	// Errors counts requests that failed, other than by a denial.
	Errors uint64 `json:"errors,omitempty"`
	// Latency is the sum over Requests, in nanoseconds.
	Latency time.Duration `json:"latency,omitempty"`
	// Drops includes Denials, which policies caused.
	Drops   uint64 `json:"drops,omitempty"`
	Denials uint64 `json:"denials,omitempty"`
	// Failures counts each failed connection, request and DNS query once.
	Failures Failures `json:"failures,omitzero"`
}
