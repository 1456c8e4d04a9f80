package api

import "time"

// Problem is an entry of Status.Problems or Status.Degraded with its ID.
type Problem struct {
	// ID is one of the Problem constants. Unlike Message, it stays the same
	// across releases. Later releases may add IDs.
	ID      string `json:"id"`
	Message string `json:"message"`
	// Degraded is true for an impairment that does not affect Status.OK.
	Degraded bool `json:"degraded,omitempty"`
	// Code tells some problems with the same ID apart, such as [CodeForwardDropIPv4].
	Code string `json:"code,omitempty"`
	// Cluster is set if the problem is about reaching that cluster, its nodes or its etcd.
	Cluster string `json:"cluster,omitempty"`
	// Since is when the problem began, if that is known.
	Since time.Time `json:"since,omitzero"`
}

// IDs of problems. Each is a heading in docs/use/troubleshooting.md.
const (
	ProblemAliasConflict = "alias-conflict"
	ProblemCertificate   = "certificate-renewal"
	ProblemDatapath      = "datapath-error"
	ProblemDNSDelegation = "dns-delegation"
	ProblemEncryption    = "encryption-failing"
	ProblemEtcd          = "etcd-unhealthy"
	ProblemExport        = "export-incomplete"
	ProblemFlowExport    = "flow-export"
	ProblemGateway       = "gateway"
	ProblemGlobalDNS     = "global-dns"
	ProblemGossip        = "gossip-unhealthy"
	ProblemHostDNS       = "host-dns"
	ProblemImport        = "import-failed"
	ProblemKubernetes    = "kubernetes-api"
	ProblemL7Proxy       = "l7-proxy"
	ProblemListen        = "listen-failed"
	ProblemMapFull       = "map-full"
	ProblemBlocked       = "node-to-node-blocked"
	ProblemNodeClosed    = "node-not-open"
	ProblemNotApplied    = "not-applied"
	ProblemPeer          = "peer-disconnected"
	ProblemPodNetwork    = "pod-network"
	ProblemWithheld      = "backends-withheld"
	ProblemPolicy        = "policy-not-enforced"
	ProblemRejected      = "entries-rejected"
	ProblemBoundary      = "service-boundary"
	ProblemFailOpen      = "service-fail-open"
	ProblemIPFamily      = "service-ip-family"
	ProblemTransit       = "transit-failing"
	// ProblemMerge is a merge of two meshes that is in progress or being retried.
	ProblemMerge = "merge-unfinished"
	// ProblemResourceExhausted is one of Status.Resources that is nearly full, or
	// has recently rejected or evicted something.
	ProblemResourceExhausted = "resource-exhausted"
	// ProblemCompanion is one of Status.Companions that keeps failing, has run out
	// of memory, or lacks a configured limit.
	ProblemCompanion = "companion"
	// ProblemStateDir is a state directory that is full or read-only.
	ProblemStateDir = "state-not-saved"
	// ProblemUnreachable names pairs of live nodes that cannot reach each other.
	ProblemUnreachable = "node-unreachable"
	// ProblemWorkloadIdentity concerns SVIDs and trust bundles.
	ProblemWorkloadIdentity = "workload-identity"
	// ProblemUnsupported names a cluster's live nodes whose version is too old for this one.
	ProblemUnsupported = "unsupported-version"
	// ProblemOther is the ID of a problem whose source declares none.
	ProblemOther = "other"

	// The following only degrade a node.

	ProblemEtcdMember = "etcd-member-down"
	ProblemDrained    = "node-drained"
	ProblemPacketLoss = "packet-loss"
	ProblemPathMTU    = "path-mtu-reduced"
	// ProblemWireGuardUnsafe is a kernel device with a setting that can stall it.
	ProblemWireGuardUnsafe = "wireguard-may-stall"
	// ProblemTransitDegraded is a transit node that is down, or a fallback to TCP.
	ProblemTransitDegraded = "transit-degraded"
	// ProblemClusterDrained concerns the local cluster or a peer.
	ProblemClusterDrained = "cluster-drained"
	// ProblemMismatch is a [Mismatch] that leaves a Service without backends.
	ProblemMismatch = "service-mismatch"
	// ProblemClusterFailing is a cluster whose ready backends fail most of a Service's requests.
	ProblemClusterFailing = "cluster-failing"
	// ProblemHostService is a server of "service expose" that clients cannot use.
	ProblemHostService = "host-service"
	// ProblemNodeCIDR is a node to which the controller cannot give a usable pod CIDR.
	ProblemNodeCIDR = "node-cidr"
	// ProblemUnresolved is a Service's DNS name for which pods get NXDOMAIN.
	ProblemUnresolved = "name-not-resolved"
	// ProblemUnknownField is a Gateway API object that is not fully served, because it
	// has a field that this version does not know.
	ProblemUnknownField = "unknown-field"

	// The following are the [Limitations].

	// ProblemClientIPPreserved is a load balancer that peers' pods cannot use.
	ProblemClientIPPreserved = "client-ip-preserved"
	// ProblemNotFIPS is a node in FIPS mode that uses WireGuard.
	ProblemNotFIPS = "encryption-not-fips"
)

// AddProblems appends messages to Problems and, with id, to ProblemDetails.
func (s *Status) AddProblems(id string, messages ...string) {
	for _, message := range messages {
		s.Problems = append(s.Problems, message)
		s.ProblemDetails = append(s.ProblemDetails, Problem{ID: id, Message: message})
	}
}

// AddCoded is AddProblems, or AddDegraded, for problems that have further fields.
func (s *Status) AddCoded(problems ...Problem) {
	for _, p := range problems {
		if p.Degraded {
			s.Degraded = append(s.Degraded, p.Message)
		} else {
			s.Problems = append(s.Problems, p.Message)
		}
		s.ProblemDetails = append(s.ProblemDetails, p)
	}
}

// AddDegraded appends message to Degraded and, with id, to ProblemDetails.
func (s *Status) AddDegraded(id, message string) {
	s.Degraded = append(s.Degraded, message)
	s.ProblemDetails = append(s.ProblemDetails, Problem{ID: id, Message: message, Degraded: true})
}
