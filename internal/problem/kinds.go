package problem

import (
	"cmp"
	"slices"
)

// IDs of problems. Each has an entry in kinds, and is a heading in
// docs/use/troubleshooting.md. Unlike a message, an ID stays the same across releases.
const (
	AliasConflict = "alias-conflict"
	// Certificate is a certificate that is not valid, or whose renewal fails. A renewal is
	// retried at least every 30 s. A certificate that is dated in the future is replaced
	// within a minute, unless it is a CA's.
	Certificate   = "certificate-renewal"
	Datapath      = "datapath-error"
	DNSDelegation = "dns-delegation"
	Encryption    = "encryption-failing"
	Etcd          = "etcd-unhealthy"
	Export        = "export-incomplete"
	FlowExport    = "flow-export"
	Gateway       = "gateway"
	GlobalDNS     = "global-dns"
	Gossip        = "gossip-unhealthy"
	HostDNS       = "host-dns"
	// Import is a failure to write a ServiceImport, its derived Service or a mirrored
	// EndpointSlice. The write is retried every 5 s. While etcd is down, only the exporter's
	// node reports new failures.
	Import     = "import-failed"
	Kubernetes = "kubernetes-api"
	// L7Proxy is a failure of an L7 proxy. If a proxy has not responded for 2 s, the node is
	// degraded, and its status leaves out what the proxy last reported.
	L7Proxy    = "l7-proxy"
	Listen     = "listen-failed"
	MapFull    = "map-full"
	Blocked    = "node-to-node-blocked"
	NodeClosed = "node-not-open"
	NotApplied = "not-applied"
	Peer       = "peer-disconnected"
	PodNetwork = "pod-network"
	Withheld   = "backends-withheld"
	Policy     = "policy-not-enforced"
	Rejected   = "entries-rejected"
	Boundary   = "service-boundary"
	FailOpen   = "service-fail-open"
	IPFamily   = "service-ip-family"
	Transit    = "transit-failing"
	// Merge is a merge of two meshes that is in progress or being retried.
	Merge = "merge-unfinished"
	// ResourceExhausted is one of Status.Resources that is nearly full, or
	// has recently rejected or evicted something.
	ResourceExhausted = "resource-exhausted"
	// Companion is one of Status.Companions that keeps failing, has run out
	// of memory, or lacks a configured limit.
	Companion = "companion"
	// StateDir is a state directory that is full or read-only.
	StateDir = "state-not-saved"
	// Unreachable names pairs of live nodes that cannot reach each other.
	// A status lists them for up to 16 reporting nodes, with four clusters each.
	Unreachable = "node-unreachable"
	// WorkloadIdentity concerns SVIDs and trust bundles.
	WorkloadIdentity = "workload-identity"
	// Unsupported names a cluster's live nodes whose version is too old for this one.
	Unsupported = "unsupported-version"
	// NodeCIDR is a node to which the controller cannot give a usable pod CIDR.
	NodeCIDR = "node-cidr"
	// Unknown is a node that has not answered, or a peer that has not been heard from yet.
	Unknown = "state-unknown"
	// Other describes the IDs that this release does not know.
	Other = "other"

	// The following only degrade a node.

	EtcdMember = "etcd-member-down"
	Drained    = "node-drained"
	PacketLoss = "packet-loss"
	PathMTU    = "path-mtu-reduced"
	// WireGuardUnsafe is a kernel device with a setting that can stall it.
	WireGuardUnsafe = "wireguard-may-stall"
	// TransitDegraded is a transit node that is down, or a fallback to TCP.
	TransitDegraded = "transit-degraded"
	// ClusterDrained concerns the local cluster or a peer.
	ClusterDrained = "cluster-drained"
	// Mismatch is a difference between clusters that leaves a Service without backends.
	Mismatch = "service-mismatch"
	// ClusterFailing is a cluster whose ready backends fail most of a Service's requests.
	ClusterFailing = "cluster-failing"
	// HostService is a server of "service expose" that clients cannot use.
	HostService = "host-service"
	// Unresolved is a Service's DNS name for which pods get NXDOMAIN.
	Unresolved = "name-not-resolved"
	// UnknownField is a Gateway API object that is not fully served, because it
	// has a field that this version does not know.
	UnknownField = "unknown-field"
	// GatewayCertificate is a certificate or CA of a gateway or route that is not valid, or
	// is about to expire.
	// The message names up to ten.
	GatewayCertificate = "gateway-certificate"
	// PeeringFrozen is a Peering whose edits are not applied to its connection.
	PeeringFrozen = "peering-frozen"

	// The following are the [Limitations].

	// ClientIPPreserved is a load balancer that peers' pods cannot use.
	ClientIPPreserved = "client-ip-preserved"
	// NotFIPS is a node in FIPS mode that uses WireGuard.
	NotFIPS = "encryption-not-fips"
)

// Codes tell problems with the same ID apart, where a program acts on the difference.
const (
	// CodeForwardDropIPv4 and CodeForwardDropIPv6 mean that the FORWARD policy of the
	// node's iptables-legacy has dropped packets.
	CodeForwardDropIPv4 = "forward-drop-ipv4"
	CodeForwardDropIPv6 = "forward-drop-ipv6"

	// CodeOwnCluster marks a [PathMTU] that is about the paths within the cluster.
	CodeOwnCluster = "own-cluster"

	// CodeClusterDown, CodeNodeDown and CodeAgentDown are gossip's: a cluster or a node
	// does not respond, or only its agents do not.
	CodeClusterDown = "cluster-down"
	CodeNodeDown    = "node-down"
	CodeAgentDown   = "agent-down"

	// CodeEtcdDown means that an etcd does not respond, and CodeNoQuorum marks the
	// controller's explanation of that.
	CodeEtcdDown = "etcd-down"
	CodeNoQuorum = "no-quorum"

	// CodeCAMissing means that the Secret with the cluster's CA is gone.
	CodeCAMissing = "ca-missing"
)

// Kind is what all problems with one ID have in common.
type Kind struct {
	// Title and Advice summarize the ID's section in docs/use/troubleshooting.md.
	Title, Advice string
	// Command has the arguments of the clustermesh command that tells more.
	Command string
	// OfMesh is true if such problems concern nodes and clusters. Any other may be a
	// namespace's, so the UI hides it from the readers of other namespaces.
	OfMesh bool
	// Limitation is true if it follows from the environment. It then only degrades a
	// node, and an administrator can acknowledge it.
	Limitation bool
}

// KindOf describes an ID. One that a later release has added counts as [Other].
func KindOf(id string) Kind { return cmp.Or(kinds[id], kinds[Other]) }

// Limitations returns the sorted IDs that an administrator can acknowledge.
func Limitations() (ids []string) {
	for id, kind := range kinds {
		if kind.Limitation {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

var kinds = map[string]Kind{
	AliasConflict: {
		Title: "An alias CIDR conflicts with a local network", Command: "peers", OfMesh: true,
		Advice: "Choose another alias pool, then reconnect the peer.",
	},
	Blocked: {
		Title: "Traffic between nodes is blocked", Command: "members", OfMesh: true,
		Advice: "Open the port between all nodes, in both directions.",
	},
	Boundary: {
		Title: "A Service's boundary has a problem", Command: "peers",
		Advice: "Check its annotation and the clusters' labels.",
	},
	Certificate: {
		Title: "A certificate could not be renewed", Command: "certs", OfMesh: true,
		Advice: "Fix the error, then rotate the certificates.",
	},
	ClientIPPreserved: {
		Title: "Peers cannot use a load balancer", Command: "status", Limitation: true,
		Advice: "Use a global Service, or acknowledge it.",
	},
	ClusterDrained: {
		Title: "A cluster is drained", Command: "status", OfMesh: true,
		Advice: "Undrain it when maintenance is over.",
	},
	ClusterFailing: {
		Title: "A cluster fails a Service's requests", Command: "service list",
		Advice: "Check the application there.",
	},
	Companion: {
		Title: "A proxy or tunnel process restarts or lacks its limits", Command: "status", OfMesh: true,
		Advice: "Check its log and its memory limit.",
	},
	DNSDelegation: {
		Title: "A DNS delegation needs attention", Command: "global-dns check",
		Advice: "Check the parent zone.",
	},
	Datapath: {
		Title: "Datapath error", Command: "status --verbose", OfMesh: true,
		Advice: "Look for other software on the node that manages the object.",
	},
	Drained: {
		Title: "A node is drained", Command: "members", OfMesh: true,
		Advice: "Undrain it when maintenance is over.",
	},
	Encryption: {
		Title: "Encryption is failing", Command: "encryption status", OfMesh: true,
		Advice: "Check the mode and the WireGuard ports on both nodes.",
	},
	Etcd: {
		Title: "etcd is unhealthy", Command: "status --verbose", OfMesh: true,
		Advice: "Restore quorum, and check the disk space.",
	},
	EtcdMember: {
		Title: "An etcd member is down", Command: "status --verbose", OfMesh: true,
		Advice: "Restore it before another one fails.",
	},
	Export: {
		Title: "Global Services are not fully exported", Command: "status --verbose",
		Advice: "Fix the backend or the error that the message names.",
	},
	FailOpen: {
		Title: "All backends of a Service are on failed or drained nodes", Command: "members",
		Advice: "Restore or undrain a node, or add backends.",
	},
	FlowExport: {
		Title: "Flows are not exported", Command: "status --verbose", OfMesh: true,
		Advice: "Check the export file's disk, or the OTLP collector.",
	},
	Gateway: {
		Title: "A gateway is not served", Command: "gateway list",
		Advice: "Check its address and the controller.",
	},
	GatewayCertificate: {
		Title: "A gateway's certificate expires or is not valid", Command: "gateway list",
		Advice: "Renew it.",
	},
	GlobalDNS: {
		Title: "Global DNS is impaired", Command: "global-dns list",
		Advice: "Check the names and the delegation.",
	},
	Gossip: {
		Title: "Nodes are not responding", Command: "members", OfMesh: true,
		Advice: "Check the nodes and their gossip ports.",
	},
	HostDNS: {
		Title: "A host cannot resolve Service names", Command: "status",
		Advice: "Check its resolver.",
	},
	HostService: {
		Title: "A host's server cannot take clients", Command: "service exposed",
		Advice: "Check the server and its ports on that host.",
	},
	IPFamily: {
		Title: "A Service lacks backends in one IP family", Command: "service list",
		Advice: "Add dual-stack backends or change its ipFamilies.",
	},
	Import: {
		Title: "A Service of another cluster is not up to date", Command: "status",
		Advice: "Check quotas, admission policies and the controller.",
	},
	Kubernetes: {
		Title: "The Kubernetes API is unavailable", Command: "status --verbose", OfMesh: true,
		Advice: "Check the API server and the agent's RBAC rules.",
	},
	L7Proxy: {
		Title: "A proxy is not running", Command: "l7 stats", OfMesh: true,
		Advice: "Read the log that the message names.",
	},
	Listen: {
		Title: "A port is in use", Command: "status --verbose", OfMesh: true,
		Advice: "Stop the process that holds it.",
	},
	MapFull: {
		Title: "A BPF map is full", Command: "status", OfMesh: true,
		Advice: "Raise its size, or remove pods or Services. Existing entries keep working.",
	},
	Merge: {
		Title: "A merge of two meshes is unfinished", Command: "status", OfMesh: true,
		Advice: "Restore or disconnect the cluster that it waits for.",
	},
	Mismatch: {
		Title: "A Service differs between clusters", Command: "service list",
		Advice: "Compare its manifests in both.",
	},
	NodeCIDR: {
		Title: "A node has no usable pod CIDR", Command: "status",
		Advice: "Check the Node's Events.",
	},
	NodeClosed: {
		Title: "A node is not ready for pods", Command: "status", OfMesh: true,
		Advice: "Check its CNI chain and its startup taint.",
	},
	NotApplied: {
		Title: "A change is not applied", Command: "status --verbose",
		Advice: "Check for a full BPF map or an unavailable etcd.",
	},
	NotFIPS: {
		Title: "WireGuard is not FIPS-approved", Command: "status", OfMesh: true, Limitation: true,
		Advice: "Encrypt elsewhere too, and acknowledge it.",
	},
	Other: {
		Title: "An agent reports a problem", Command: "status --verbose",
		Advice: "Check the agent's log.",
	},
	PacketLoss: {
		Title: "Packet loss between clusters", Command: "peers", OfMesh: true,
		Advice: "Check the network in the reported direction.",
	},
	PathMTU: {
		Title: "The path MTU is reduced", Command: "peers", OfMesh: true,
		Advice: "TCP adapts; large UDP datagrams may fail.",
	},
	Peer: {
		Title: "A peer is disconnected", Command: "troubleshoot", OfMesh: true,
		Advice: "Find the first layer that fails.",
	},
	PeeringFrozen: {
		Title: "Edits of a Peering are not applied", Command: "status", OfMesh: true,
		Advice: "Remove the unknown field, or upgrade Causeway.",
	},
	PodNetwork: {
		Title: "A pod is not in the mesh", Command: "endpoint list",
		Advice: "If it persists, recreate the pod.",
	},
	Policy: {
		Title: "A policy is not enforced", Command: "policy status",
		Advice: "Fix the field that the status names.",
	},
	Rejected: {
		Title: "Entries are rejected", Command: "status --verbose",
		Advice: "Fix them in their source cluster.",
	},
	ResourceExhausted: {
		Title: "A node is running out of a resource", Command: "status", OfMesh: true,
		Advice: "Check the pod that uses the most, or raise the limit.",
	},
	StateDir: {
		Title: "A node cannot save its state", Command: "status", OfMesh: true,
		Advice: "Free disk space, or make the state directory writable.",
	},
	Transit: {
		Title: "Transit is not running", Command: "status --verbose", OfMesh: true,
		Advice: "Fix the error that the message names.",
	},
	TransitDegraded: {
		Title: "Transit is degraded", Command: "peers", OfMesh: true,
		Advice: "Check the transit nodes, and that UDP passes.",
	},
	Unknown: {
		Title: "The state of a node or a peer is unknown", Command: "status", OfMesh: true,
		Advice: "If it persists, check that node's agent and its peering port.",
	},
	UnknownField: {
		Title: "A gateway object has an unknown field", Command: "status",
		Advice: "Remove it, or upgrade Causeway.",
	},
	Unreachable: {
		Title: "Some nodes cannot reach each other", Command: "troubleshoot", OfMesh: true,
		Advice: "Check the routes and firewall rules between them.",
	},
	Unresolved: {
		Title: "A Service's name does not resolve", Command: "observe --failure unresolved",
		Advice: "Find the clients.",
	},
	Unsupported: {
		Title: "Nodes run an unsupported version", Command: "status", OfMesh: true,
		Advice: "Install the version that the message names.",
	},
	WireGuardUnsafe: {
		Title: "WireGuard may stall on this kernel", Command: "status", OfMesh: true,
		Advice: "Turn threaded NAPI off on the node.",
	},
	Withheld: {
		Title: "Backends need an access control", Command: "service list",
		Advice: "Apply it in the clients' cluster too.",
	},
	WorkloadIdentity: {
		Title: "Pods lack workload certificates or trust bundles", Command: "svid list",
		Advice: "Check the controller, the workload CA and federation.",
	},
}
