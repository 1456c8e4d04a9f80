// Package api defines the local API that an agent serves on its Unix socket, and
// a client for it.
//
// The API is HTTP with JSON bodies. With ?watch=true, a list endpoint streams
// the full list after every change, as one JSON document per line. With
// ?scope=cluster, the status and the Services cover all nodes of the cluster.
package api

import (
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/lb"
	"causeway/policy"
	"causeway/tunnel/transit"
)

// SocketEnv names the environment variable from which the CLI reads the socket
// path.
const SocketEnv = "CAUSEWAY_SOCKET"

// DefaultSocket is the default path of the agent's socket.
const DefaultSocket = "/run/causeway/agent.sock"

// DefaultAdminSocket is the default path of the CA holder's socket, on a machine
// that runs clustermesh kvstore with node credentials.
const DefaultAdminSocket = "/run/causeway/admin.sock"

// Paths of the API.
const (
	PathStatus  = "/v1/status"
	PathNodes   = "/v1/nodes" // DELETE …/NAME: local cluster only
	PathFlows   = "/v1/flows"
	PathBackup  = "/v1/store/backup"  // POST
	PathRestore = "/v1/store/restore" // POST Backup[?overwrite=true]
	// PathEndpoints: POST EndpointRequest; PATCH …/NAMESPACE/NAME;
	// DELETE …/NAMESPACE/NAME[?sandbox=ID]
	PathEndpoints  = "/v1/endpoints"
	PathCNI        = "/v1/cni"
	PathIdentities = "/v1/identities"
	PathAddresses  = "/v1/addresses"
	// PathServices: GET takes name, as in Client.ForService; POST or DELETE manifests; DELETE …/NAMESPACE/NAME;
	// POST …/NAMESPACE/NAME/try
	PathServices = "/v1/services"
	PathBPFLB    = "/v1/bpf/lb"
	PathBPFAddr  = "/v1/bpf/addresses"
	PathBPFDrops = "/v1/bpf/drops"
	PathMembers  = "/v1/members"
	PathDrain    = "/v1/drain" // POST: drain this node; DELETE: undrain it
	// PathShutdown drains the node until its agent restarts, and waits for its open connections.
	PathShutdown = "/v1/drain/shutdown"
	// PathUninstall makes peers reach the node's IP without the tunnel, until its agent restarts.
	PathUninstall = "/v1/uninstall"
	PathKeyring   = "/v1/keyring" // POST KeyringRequest
)

// Error is the body of every non-2xx response.
type Error struct {
	Message string `json:"error"`
	Status  int    `json:"-"`
}

func (e *Error) Error() string { return e.Message }

// EndpointRequest asks the agent to connect a network namespace as a pod.
type EndpointRequest struct {
	Namespace string            `json:"namespace"`
	Name      string            `json:"name"`
	Labels    map[string]string `json:"labels"`
	// NetNS is the path of the network namespace in which the agent creates
	// Interface.
	NetNS string `json:"netns"`
	// State is the endpoint's initial state. Empty means ready.
	State identity.EndpointState `json:"state,omitempty"`
	// Sandbox is the container runtime's sandbox ID, set by the CNI plugin. If it
	// is set, the pod's labels come from Kubernetes (Labels must be empty), an
	// existing sandbox with the same pod name is replaced, and the request is
	// idempotent.
	Sandbox string `json:"sandbox,omitempty"`
	// Network is the CNI network of a container that is not a Kubernetes pod. It needs
	// Sandbox, and allows Labels. Agents on Kubernetes reject it.
	Network string `json:"network,omitempty"`
	// UID is the optional Kubernetes pod UID, used with Sandbox to distinguish
	// pods with the same name.
	UID string `json:"uid,omitempty"`
	// Interface is the name of the interface to create. The default is "eth0".
	Interface string `json:"interface,omitempty"`
	// Addresses are the IPs that another CNI plugin assigned to Interface, at
	// most one per family. In chained mode, the CNI plugin sets them along with
	// Sandbox.
	Addresses []netip.Addr `json:"addresses,omitempty"`
}

// CNI reports whether the agent is ready for the CNI plugin to add pods.
type CNI struct {
	Ready bool `json:"ready"`
	// Reason explains why the agent is not ready.
	Reason string `json:"reason,omitempty"`
	// Containers is true if the agent connects containers instead of Kubernetes pods,
	// and DNS if it gives them Service names.
	Containers bool `json:"containers,omitempty"`
	DNS        bool `json:"dns,omitempty"`
}

// ContainerDNS is a container's resolver configuration.
type ContainerDNS struct {
	Server netip.Addr `json:"server"`
	Search []string   `json:"search"`
}

// EndpointPatch changes an endpoint's state.
type EndpointPatch struct {
	State identity.EndpointState `json:"state"`
}

// RowStatus is the reconciliation status of a table row.
type RowStatus struct {
	Kind  string    `json:"kind"` // pending, done, error
	Error string    `json:"error,omitempty"`
	At    time.Time `json:"at,omitzero"`
}

// Node, Endpoint, Identity and Address are table rows with their status.
type (
	Node struct {
		identity.Node
		Status RowStatus `json:"status"`
		// Lost is "down" or "unreachable" if the node does not respond. Status only says
		// whether the route to it is programmed.
		Lost string `json:"lost,omitempty"`
		// Routing is set for this cluster's other nodes, with routing: hybrid.
		Routing NodeRouting `json:"routing,omitzero"`
	}
	Endpoint struct {
		identity.Endpoint
		Status RowStatus `json:"status"`
		// Gateways are the next hops of the pod's default routes, one per pod IP.
		// They are set in the response to an EndpointRequest.
		Gateways []netip.Addr `json:"gateways,omitempty"`
		// DNS is set in the response for a container, if the host has Service names.
		DNS *ContainerDNS `json:"dns,omitempty"`
	}
	Identity struct {
		identity.Identity
	}
	Address struct {
		identity.Address
		// Real is the prefix in its own cluster, if Prefix is an alias.
		Real   netip.Prefix `json:"realPrefix,omitzero"`
		Status RowStatus    `json:"status"`
	}
)

// Service is this node's view of a service, merged across clusters.
type Service struct {
	Name lb.Name `json:"service"`
	// Import is the name of the ServiceImport, if Name is derived from one.
	Import string `json:"import,omitempty"`
	// ImportProblem says why this cluster fails to import or mirror the service.
	ImportProblem string `json:"importProblem,omitempty"`
	// Mismatch is nil if none is known.
	Mismatch *Mismatch `json:"mismatch,omitempty"`
	// Mistakes are those in the annotations of this cluster's declaration.
	Mistakes []lb.Mistake `json:"mistakes,omitempty"`
	// Declared holds each cluster's declaration of the service.
	Declared []lb.Service `json:"declared"`
	// Frontends are the frontends that this node translates, with their status.
	Frontends []Frontend `json:"frontends"`
	// Backends are the candidate backends, with their status.
	Backends []Backend `json:"backends"`
	// Routes holds the L7 routes of the service's ports, if it uses L7.
	Routes []lb.Route `json:"routes,omitempty"`
	// Withheld explains why some peers' backends are not among Backends.
	Withheld []lb.Withheld `json:"withheld,omitempty"`
	// Stale has the backends that slices list, but whose pods do not have their IPs.
	Stale []StaleBackend `json:"stale,omitempty"`
	// Routed has the shares of the requests that routes send to a global Service.
	Routed []RoutedShares `json:"routed,omitempty"`
	// Views and Unanswered are set for a whole cluster. The worst view of each port comes
	// first. Unanswered are the nodes whose views are unknown.
	Views      []ServiceView `json:"views,omitempty"`
	Unanswered SomeNodes     `json:"unanswered,omitzero"`
}

// StaleBackend is a listed backend that gets no connections.
type StaleBackend struct {
	Cluster string     `json:"cluster"`
	Address netip.Addr `json:"address"`
	// Pod is "namespace/name" of the pod that the slice names.
	Pod string `json:"pod"`
	// Reason may name a pod of another namespace.
	Reason string `json:"reason"`
}

// RoutedShares is how one of a node's proxies divides a port's requests.
type RoutedShares struct {
	Port lb.PortKey `json:"port"`
	// Proxy is "gateway", or "routes" for the pods' proxy.
	Proxy   string   `json:"proxy"`
	Serving *Serving `json:"serving"`
}

// Frontend is a frontend of a Service.
type Frontend struct {
	lb.Frontend
	// Real is the address in its own cluster, if the frontend has an alias IP.
	Real   netip.Addr `json:"realAddress,omitzero"`
	Status RowStatus  `json:"status"`
	// Serving is set for a global Service.
	Serving *Serving `json:"serving,omitempty"`
	// MaglevFull means that the node has no room for the port's Maglev table, and
	// selects backends at random.
	MaglevFull bool `json:"maglevFull,omitempty"`
}

// Backend is a backend of a Service.
type Backend struct {
	lb.Target
	Status RowStatus `json:"status"`
	// Pod is set only in a ServiceSummary's Detail, if a pod in the Service's
	// namespace has the address.
	Pod string `json:"pod,omitempty"`
}

// ServiceResult is the outcome for one manifest.
type ServiceResult struct {
	Service lb.Name `json:"service"`
	// Export is set if the result is that of the Service's ServiceExport.
	Export     bool     `json:"export,omitempty"`
	Action     string   `json:"action"` // created, configured, unchanged, deleted
	ClusterIPs []string `json:"clusterIPs,omitempty"`
	// Mistakes are those in its annotations, which were applied nevertheless.
	Mistakes []lb.Mistake `json:"mistakes,omitempty"`
}

// Kind returns the kind of the result's object.
func (r ServiceResult) Kind() string {
	if r.Export {
		return "ServiceExport"
	}
	return "Service"
}

// Store is the state of the connection to the local cluster's or a peer's etcd.
type Store struct {
	Cluster     string             `json:"cluster"`
	ClusterID   identity.ClusterID `json:"clusterID"`
	Local       bool               `json:"local"`
	Endpoints   []string           `json:"endpoints"`
	Connected   bool               `json:"connected"`
	Synced      bool               `json:"synced"`             // a complete listing has been applied
	Restored    bool               `json:"restored,omitempty"` // not synced; the previous agent's entries are in use
	LastContact time.Time          `json:"lastContact,omitzero"`
	LastError   string             `json:"lastError,omitempty"`
	Revision    int64              `json:"revision"`
	Reconnects  int                `json:"reconnects"`
	Entries     int                `json:"entries"` // accepted entries currently held
	Refused     int                `json:"refused"` // entries rejected since startup
	// HeartbeatAge is the age in milliseconds of the latest heartbeat read from
	// this etcd, or -1 before the first.
	HeartbeatAge int64 `json:"heartbeatAgeMs"`
	// Members counts the local etcd's members, and MembersAway those that did not
	// respond. Both are 0 until the first check.
	Members     int `json:"members,omitempty"`
	MembersAway int `json:"membersAway,omitempty"`
	// Via names the nodes of this cluster through which a peer's etcd is watched.
	// It is empty if this node watches it itself.
	Via []string `json:"via,omitempty"`
	// Space is the local etcd's use of its quota, from 0 to 1, or 0 if unknown.
	Space float64 `json:"space,omitempty"`
	// Degraded names the unavailable members, if any, and the fix.
	Degraded string `json:"degraded,omitempty"`
	// Outage says why it is not connected, and what the node uses in its place.
	Outage string `json:"outage,omitempty"`
	// Findings lists issues that need action even though etcd is working, one
	// sentence each.
	Findings []string `json:"findings,omitempty"`
}

// Refusal is a rejected entry and the reason for rejecting it.
type Refusal struct {
	Cluster string    `json:"cluster"` // source of the entry
	Key     string    `json:"key"`
	Reason  string    `json:"reason"`
	Count   int       `json:"count"`
	Last    time.Time `json:"last"`
}

// Status is the agent's status report.
type Status struct {
	OK       bool     `json:"ok"`
	Problems []string `json:"problems"` // one sentence each; empty if OK
	// Degraded lists impairments that do not affect OK, one sentence each.
	Degraded []string `json:"degraded,omitempty"`
	// ProblemDetails repeats Problems and then Degraded, each with a stable ID.
	ProblemDetails []Problem `json:"problemDetails,omitempty"`
	// Acknowledged has the [problem.Limitations] that apply, but that an administrator has accepted.
	Acknowledged []Problem `json:"acknowledged,omitempty"`
	// Services describes the global Services that are down for this node's clients, and then
	// those that have failed over. They do not affect OK. MoreServices counts those left out.
	Services     []Event `json:"services,omitempty"`
	MoreServices int     `json:"moreServices,omitempty"`
	// Findings is set in a cluster's status. The fields above and the states of Peers then
	// cover all of its nodes. The others describe the node that was asked.
	Findings *Findings `json:"findings,omitempty"`

	Version   string             `json:"version"`
	Cluster   string             `json:"cluster"`
	ClusterID identity.ClusterID `json:"clusterID"`
	Node      string             `json:"node"`
	Address   string             `json:"address"`
	PodCIDR   string             `json:"podCIDR"`
	Started   time.Time          `json:"started"`
	Datapath  Datapath           `json:"datapath"`
	// NodeNumber and PodRanges replace PodCIDR in a cluster that is routed by
	// address. PodRanges are the CIDRs that contain the whole cluster's pods.
	NodeNumber uint16         `json:"nodeNumber,omitempty"`
	PodRanges  []netip.Prefix `json:"podRanges,omitempty"`
	// Encryption is a summary. PathEncryption serves the details.
	Encryption EncryptionSummary `json:"encryption"`
	// PolicyMode is absent until policies have been read.
	PolicyMode policy.Mode `json:"policyMode,omitzero"`
	// Migration is Handover.Stage, if the agent has cluster.standby.
	Migration string `json:"migration,omitempty"`
	// Routing is present with routing: hybrid.
	Routing *Routing `json:"routing,omitempty"`
	// BigTCP is the state of BIG TCP on this node.
	BigTCP BigTCP `json:"bigTCP,omitzero"`
	// DNSDelegations has the last check of each global DNS zone.
	DNSDelegations []DNSDelegation `json:"dnsDelegations,omitempty"`
	// L7 is a summary. PathL7 serves the details.
	L7     L7Summary `json:"l7,omitzero"`
	Gossip Members   `json:"gossip"`
	Stores []Store   `json:"stores"`
	// Kubernetes is the API server connection's state, or nil if services and
	// pods are declared through the local API.
	Kubernetes *Kubernetes `json:"kubernetes,omitempty"`
	// Exporter is the state of the cluster's exporter, or nil without Kubernetes.
	Exporter *Exporter        `json:"exporter,omitempty"`
	Peers    []Peer           `json:"peers"`
	Tables   map[string]Table `json:"tables"`
	Refusals []Refusal        `json:"refusals"`
	// FormerPeers names some of the clusters whose scope, disconnect or hub denial
	// has outlasted their connection.
	FormerPeers []string `json:"formerPeers,omitempty"`
	// Transit is nil unless the cluster has a transit peer or exposes its port.
	Transit *transit.Status `json:"transit,omitempty"`
	// Announcements lists the cluster's load balancer addresses that are
	// announced by ARP or NDP.
	Announcements []Announcement `json:"announcements,omitempty"`
	// Drained lists the drained clusters, which may include the local one.
	Drained []identity.Drain `json:"drained,omitempty"`
	// Unreachable lists the node pairs whose path is broken: this node's, and then
	// those that other nodes of its cluster report.
	Unreachable []Unreachable `json:"unreachable,omitempty"`
	// PathCheck describes the probes of the paths to other nodes.
	PathCheck PathCheck `json:"pathCheck,omitzero"`
	// Maps holds the use of the BPF maps that grow with the mesh.
	Maps []MapUsage `json:"maps,omitempty"`
	// Resources holds the use of the other bounded resources, sorted by name.
	Resources []ResourceUsage `json:"resources,omitempty"`
	// Companions describes the processes that outlive the agent, running or not.
	Companions []Companion `json:"companions,omitempty"`
	// Credentials describes how this node authenticates to its cluster's etcd.
	Credentials OwnCredentials `json:"credentials,omitzero"`
	// Behind lists the nodes of this cluster and its peers that run an outdated version.
	Behind []Behind `json:"behind,omitempty"`
	// Federated lists the SPIFFE trust domains outside the mesh.
	Federated []FederatedDomain `json:"federated,omitempty"`
}

// Announcement names the node that responds to ARP or NDP for an address.
type Announcement struct {
	Address netip.Addr `json:"address"`
	// For is the Service or Gateway that has the address.
	For string `json:"for"`
	// Node is empty if no live node can serve the address.
	Node string `json:"node"`
}

// Kubernetes is the state of the connection with this cluster's API server.
type Kubernetes struct {
	Connected bool   `json:"connected"` // the last request got a response
	Synced    bool   `json:"synced"`    // all Services and EndpointSlices have been read
	Server    string `json:"server"`
	Version   string `json:"version,omitempty"`
	// LastError is the connection error, or the reason the API server rejected a
	// request.
	LastError string `json:"lastError,omitempty"`
}

// Exporter is this node's view of the agent elected to publish a Kubernetes
// cluster's services and backends to peers.
type Exporter struct {
	// Leader is the exporter's node. It is empty if none is elected or known.
	Leader string `json:"leader"`
	// Self is true if this node is the exporter.
	Self  bool      `json:"self"`
	Since time.Time `json:"since,omitzero"`
	// Keys counts the keys that the exporter maintains in etcd. It is known only
	// if Self is true.
	Keys int `json:"keys"`
	// LastError explains why publishing is incomplete.
	LastError string `json:"lastError,omitempty"`
}

// Datapath describes the loaded datapath.
type Datapath struct {
	Attach string `json:"attach"` // tcx or clsact
	Device string `json:"device"` // the VXLAN device
	PodMTU int    `json:"podMTU"`
	Drops  uint64 `json:"drops"` // dropped packets, excluding benign drops
}

// Table counts a table's rows by status.
type Table struct {
	Rows    int `json:"rows"`
	Pending int `json:"pending"`
	Errors  int `json:"errors"`
}

// BPFBackend is a backend read from the BPF maps.
type BPFBackend struct {
	ID       uint32 `json:"id"`
	Slot     uint32 `json:"slot"`
	Group    string `json:"group"` // local or remote
	Address  string `json:"address"`
	Port     uint16 `json:"port"`
	Cluster  string `json:"cluster"`
	Node     string `json:"node,omitempty"`
	Endpoint string `json:"endpoint,omitempty"`
}

// BPFFrontend is a frontend read from the BPF maps, annotated with names from
// the agent's tables.
type BPFFrontend struct {
	Address   string `json:"address"`
	Port      uint16 `json:"port"`
	Protocol  string `json:"protocol"`
	ServiceID uint32 `json:"serviceID"`
	Service   string `json:"service,omitempty"`
	Affinity  string `json:"affinity"`
	// Outside is true if the frontend handles packets from outside the cluster
	// rather than sockets on the node.
	Outside bool `json:"outside,omitempty"`
	// Redirect is true for a local redirect, which takes precedence while it has backends.
	Redirect bool `json:"redirect,omitempty"`
	// L7 is true if connections are redirected to the node's L7 proxy. They fall
	// back to Backends while the proxy is not listening.
	L7 bool `json:"l7,omitempty"`
	// SessionAffinity is how long a client keeps its backend after its last
	// connection, in seconds.
	SessionAffinity uint32 `json:"sessionAffinity,omitempty"`
	// Sources lists the CIDRs allowed for external clients, separated by commas.
	// "none" denies all clients and "" allows all.
	Sources string `json:"sources,omitempty"`
	// Backends are the backends eligible for new connections.
	Backends []BPFBackend `json:"backends"`
	// Quarantined backends keep their connections but get no new ones. If all
	// backends would be quarantined, none is, and FailOpen is set.
	Quarantined []BPFBackend `json:"quarantined"`
	FailOpen    bool         `json:"failOpen,omitempty"`
}

// BPFAddress is an address entry read from the BPF maps.
type BPFAddress struct {
	Prefix   string          `json:"prefix"`
	Identity identity.Number `json:"identity"`
	Labels   string          `json:"labels,omitempty"`
	Node     string          `json:"node,omitempty"`
	Tunnel   string          `json:"tunnel,omitempty"` // tunnel endpoint; empty for this node
	Cluster  string          `json:"cluster,omitempty"`
	Endpoint string          `json:"endpoint,omitempty"`
	// Blackhole marks a mesh CIDR in which only longer prefixes are reachable.
	Blackhole bool `json:"blackhole,omitempty"`
}

// BPFDrop is a drop counter.
type BPFDrop struct {
	Reason    string `json:"reason"`
	Direction string `json:"direction"`
	Packets   uint64 `json:"packets"`
	Bytes     uint64 `json:"bytes"`
	// Denied lists the most recent flows dropped by policy.
	Denied []PolicyFlow `json:"denied,omitempty"`
}
