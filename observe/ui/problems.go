package ui

import "causeway/observe/api"

// remedy is the title of a kind of problem, and the command to start with.
type remedy struct{ title, advice, command string }

// remedies summarizes docs/use/troubleshooting.md.
var remedies = map[string]remedy{
	api.ProblemAliasConflict: {"An alias CIDR conflicts with a local network", "Choose another alias pool, then reconnect the peer.", "peers"},
	api.ProblemCertificate:   {"A certificate could not be renewed", "Fix the error, then rotate the certificates.", "certs"},
	api.ProblemDatapath:      {"Datapath error", "Look for other software on the node that manages the object.", "status --verbose"},
	api.ProblemDNSDelegation: {"A DNS delegation needs attention", "Check the parent zone.", "global-dns check"},
	api.ProblemNodeClosed:    {"A node is not ready for pods", "Check its CNI chain and its startup taint.", "status"},
	api.ProblemEncryption:    {"Encryption is failing", "Check the mode and the WireGuard ports on both nodes.", "encryption status"},
	api.ProblemEtcd:          {"etcd is unhealthy", "Restore quorum, and check the disk space.", "status --verbose"},
	api.ProblemImport:        {"A Service of another cluster is not up to date", "Check quotas, admission policies and the controller.", "status"},
	api.ProblemExport:        {"Global Services are not fully exported", "Fix the backend or the error that the message names.", "status --verbose"},
	api.ProblemGateway:       {"A gateway is not served", "Check its address and the controller.", "gateway list"},
	api.ProblemHostDNS:       {"A host cannot resolve Service names", "Check its resolver.", "status"},
	api.ProblemNodeCIDR:      {"A node has no usable pod CIDR", "Check the Node's Events.", "status"},
	api.ProblemHostService:   {"A host's server cannot take clients", "Check the server and its ports on that host.", "service exposed"},
	api.ProblemGlobalDNS:     {"Global DNS is impaired", "Check the names and the delegation.", "global-dns list"},
	api.ProblemGossip:        {"Nodes are not responding", "Check the nodes and their gossip ports.", "members"},
	api.ProblemKubernetes:    {"The Kubernetes API is unavailable", "Check the API server and the agent's RBAC rules.", "status --verbose"},
	api.ProblemL7Proxy:       {"A proxy is not running", "Read the log that the message names.", "l7 stats"},
	api.ProblemListen:        {"A port is in use", "Stop the process that holds it.", "status --verbose"},
	api.ProblemBlocked:       {"Traffic between nodes is blocked", "Open the port between all nodes, in both directions.", "members"},
	api.ProblemUnreachable:   {"Some nodes cannot reach each other", "Check the routes and firewall rules between them.", "troubleshoot"},
	api.ProblemMapFull:       {"A BPF map is full", "Raise its size, or remove pods or Services. Existing entries keep working.", "status"},
	api.ProblemMerge:         {"A merge of two meshes is unfinished", "Restore or disconnect the cluster that it waits for.", "status"},
	api.ProblemNotApplied:    {"A change is not applied", "Check for a full BPF map or an unavailable etcd.", "status --verbose"},
	api.ProblemPeer:          {"A peer is disconnected", "Find the first layer that fails.", "troubleshoot"},
	api.ProblemPodNetwork:    {"A pod is not in the mesh", "If it persists, recreate the pod.", "endpoint list"},
	api.ProblemWithheld:      {"Backends need an access control", "Apply it in the clients' cluster too.", "service list"},
	api.ProblemPolicy:        {"A policy is not enforced", "Fix the field that the status names.", "policy status"},
	api.ProblemRejected:      {"Entries are rejected", "Fix them in their source cluster.", "status --verbose"},
	api.ProblemBoundary:      {"A Service's boundary has a problem", "Check its annotation and the clusters' labels.", "peers"},
	api.ProblemFailOpen:      {"All backends of a Service are on failed or drained nodes", "Restore or undrain a node, or add backends.", "members"},
	api.ProblemIPFamily:      {"A Service lacks backends in one IP family", "Add dual-stack backends or change its ipFamilies.", "service list"},
	api.ProblemFlowExport:    {"Flows are not exported", "Check the export file's disk, or the OTLP collector.", "status --verbose"},
	api.ProblemStateDir:      {"A node cannot save its state", "Free disk space, or make the state directory writable.", "status"},
	api.ProblemCompanion:     {"A proxy or tunnel process restarts or lacks its limits", "Check its log and its memory limit.", "status"},
	api.ProblemResourceExhausted: {
		"A node is running out of a resource", "Check the pod that uses the most, or raise the limit.", "status",
	},
	api.ProblemWorkloadIdentity: {
		"Pods lack workload certificates or trust bundles",
		"Check the controller, the workload CA and federation.", "svid list",
	},
	api.ProblemEtcdMember:      {"An etcd member is down", "Restore it before another one fails.", "status --verbose"},
	api.ProblemClusterDrained:  {"A cluster is drained", "Undrain it when maintenance is over.", "status"},
	api.ProblemDrained:         {"A node is drained", "Undrain it when maintenance is over.", "members"},
	api.ProblemPacketLoss:      {"Packet loss between clusters", "Check the network in the reported direction.", "peers"},
	api.ProblemTransit:         {"Transit is not running", "Fix the error that the message names.", "status --verbose"},
	api.ProblemTransitDegraded: {"Transit is degraded", "Check the transit nodes, and that UDP passes.", "peers"},
	api.ProblemMismatch:        {"A Service differs between clusters", "Compare its manifests in both.", "service list"},
	api.ProblemClusterFailing:  {"A cluster fails a Service's requests", "Check the application there.", "service list"},
	api.ProblemUnresolved:      {"A Service's name does not resolve", "Find the clients.", "observe --failure unresolved"},
	api.ProblemUnsupported:     {"Nodes run an unsupported version", "Install the version that the message names.", "status"},
	api.ProblemWireGuardUnsafe: {"WireGuard may stall on this kernel", "Turn threaded NAPI off on the node.", "status"},
	api.ProblemUnknownField:    {"A gateway object has an unknown field", "Remove it, or upgrade Causeway.", "status"},
	api.ProblemNotFIPS:         {"WireGuard is not FIPS-approved", "Encrypt elsewhere too, and acknowledge it.", "status"},
	api.ProblemPathMTU:         {"The path MTU is reduced", "TCP adapts; large UDP datagrams may fail.", "peers"},

	api.ProblemClientIPPreserved: {"Peers cannot use a load balancer", "Use a global Service, or acknowledge it.", "status"},
}

var otherRemedy = remedy{"An agent reports a problem", "Check the agent's log.", "status --verbose"}
