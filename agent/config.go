// Package agent is the node agent: the one visible place where everything is
// wired together. agent.go reads from top to bottom as the wiring.
package agent

import (
	"net/netip"

	"causeway/identity"
)

//go:generate go run causeway/deploy/reference ..

// Config of an agent, read from YAML by "clustermesh agent --config FILE".
//
// The comments of its fields are the reference in docs/use/configuration.md,
// which go generate writes. Each says what the field does, its unit and
// default, and what more or less of it costs.
type Config struct {
	// What is the same on all nodes of the cluster.
	Cluster ClusterConfig `json:"cluster"`
	// What is this node's own.
	Node NodeConfig `json:"node"`
	// This cluster's etcd.
	KVStore KVStoreConfig `json:"kvstore"`
	// What is encrypted between nodes, and how.
	Encryption EncryptionConfig `json:"encryption,omitzero"`
	// Which packets of pods leave with the node's address.
	Masquerade MasqueradeConfig `json:"masquerade,omitzero"`
	// Where Prometheus reads the agent's metrics.
	Metrics MetricsConfig `json:"metrics,omitzero"`
	// Where Envoy and gRPC's clients learn how services are balanced at L7.
	XDS XDSConfig `json:"xds,omitzero"`
	// How nodes learn from each other which of them are alive.
	Gossip GossipConfig `json:"gossip,omitzero"`
	// How other clusters reach this one. Which clusters are connected is in
	// the cluster's etcd, not here.
	Peering PeeringConfig `json:"peering,omitzero"`
	// The process that balances requests of L7 services.
	Proxy ProxyConfig `json:"proxy,omitzero"`
	// The cluster's API server, on a node of Kubernetes. Without this block
	// the agent serves the pods and services that its local API is told of.
	Kubernetes KubernetesConfig `json:"kubernetes,omitzero"`
	// The unix socket that commands on the node ask the agent at. Default
	// /run/causeway/agent.sock.
	Socket string `json:"socket,omitempty"`
	// The directory for what must survive the agent: keys, certificates of
	// peers, and which pods are connected. It must survive a reboot too; a
	// node that lost it is a new machine to the others. Default
	// /var/lib/causeway.
	StateDir string `json:"stateDir,omitempty"`
	// The directory, on a bpf file system, that programs and maps are pinned
	// in, so that packets flow while no agent runs. Two agents on one machine
	// need two. Default /sys/fs/bpf/causeway.
	BPFFS string `json:"bpffs,omitempty"`
	// The cgroup v2 directory whose processes reach services. A smaller part
	// of the tree leaves the rest of the node's processes without them.
	// Default: the root of the cgroup2 mount.
	Cgroup string `json:"cgroup,omitempty"`
	// debug, info, warn or error. debug writes many lines. Default info.
	LogLevel string `json:"logLevel,omitempty"`
}

// ClusterConfig is the same on every node of a cluster.
type ClusterConfig struct {
	// The cluster's name in the mesh: a DNS label. It cannot be changed later.
	Name string `json:"name"`
	// The cluster's number, 1 to 255, unique in the mesh. Default: a free one,
	// which the cluster keeps in its etcd, and changes by itself if a mesh that
	// it joins has it already. An ID that is set here is never changed.
	ID identity.ClusterID `json:"id,omitempty"`
	// The ranges of all pods: of IPv4, of IPv6, or of both, which makes pods
	// dual-stack. Other clusters may have the same ones.
	PodCIDRs []netip.Prefix `json:"podCIDRs"`
	// The ranges of service addresses, at most one of each family. Other
	// clusters may have the same ones.
	ServiceCIDRs []netip.Prefix `json:"serviceCIDRs"`
	// true: another CNI plugin connects the pods, and does all that stays
	// within the cluster. Causeway does what crosses clusters, and global
	// services. Default false.
	Chained bool `json:"chained,omitempty"`
}

// NodeConfig is this node's own.
type NodeConfig struct {
	// The node's name: a DNS label, unique in the cluster. Default: the
	// machine's, without its domain. On Kubernetes it is the Node's; default
	// there: the environment's NODE_NAME.
	Name string `json:"name,omitempty"`
	// The node's address on the network between the nodes, of either family.
	// Other nodes send their tunnel packets there. Default on Kubernetes: the
	// Node's first InternalIP.
	Address netip.Addr `json:"address"`
	// The node's address of the other family, if it has one. What pods send
	// there goes through the tunnel too, and clients outside reach backends
	// there by any node. Default on Kubernetes, unless the node's address is
	// given: the Node's first InternalIP of that family, unless that is in the
	// cluster's ranges.
	OtherAddress netip.Addr `json:"otherAddress,omitzero"`
	// The ranges that this node's pods get addresses from, within the
	// cluster's, at most one of each family. The first four addresses are the
	// node's. Default on Kubernetes: the Node's spec.podCIDRs.
	PodCIDRs []netip.Prefix `json:"podCIDRs"`
	// The UDP port of VXLAN, the same on all nodes of the mesh. Default 4789
	// (RFC 7348).
	VXLANPort uint16 `json:"vxlanPort,omitempty"`
}

// EncryptionConfig says what is encrypted between nodes, by WireGuard.
type EncryptionConfig struct {
	// all, inter-cluster (only what goes to other clusters) or off; the same
	// on all nodes of a cluster. Less costs less processor time and leaves
	// pods' packets readable on the network between the nodes. Default all,
	// with cluster.chained inter-cluster.
	Mode identity.Encryption `json:"mode,omitempty"`
	// kernel, userspace or auto. In user space WireGuard takes more processor
	// time, and works where the kernel has none. Default auto: the kernel's
	// where there is one.
	Kind string `json:"kind,omitempty"`
	// Two UDP ports at the node's address: of the key in use, and of the next
	// one while the key is changed. Default [51871, 51872].
	Ports []uint16 `json:"ports,omitempty"`
	// How long the node keeps a key, such as 720h, give or take 10 %; at least
	// 1m, and 0 is never. Each change makes a new session with every node, and
	// loses no packet. Default 720h (30 days).
	RotateEvery string `json:"rotateEvery,omitempty"`
	// How often a small packet goes to every node, 1s to 1h, so that a NAT in
	// front of this node does not forget the way back. More often costs a
	// packet for each node of the mesh each time. Default 0, never: right for
	// nodes that others reach at their address.
	Keepalive string `json:"keepalive,omitempty"`
	// The cgroup v2 directory for WireGuard's process in user space. Set it
	// where whatever supervises the agent kills the agent's whole cgroup:
	// encrypted packets stop while that process is gone. Default: the agent's
	// cgroup.
	Cgroup string `json:"cgroup,omitempty"`
	// The name of the WireGuard devices, without the 0 or 1 at its end.
	// Default causeway-wg.
	DeviceName string `json:"deviceName,omitempty"`
}

// MasqueradeConfig says which packets of pods leave with the node's address.
// With cluster.chained the other plugin does that.
type MasqueradeConfig struct {
	// true: what pods send to outside of the mesh leaves with this node's
	// address. false: pods keep their addresses, and everybody they talk to
	// needs routes to them. Default true.
	Enabled *bool `json:"enabled,omitempty"`
	// Ranges that have routes to pods, such as [192.0.2.0/24]: pods are seen
	// there by their own addresses. Default: none.
	Exclude []netip.Prefix `json:"exclude,omitempty"`
}

// MetricsConfig says where the agent's metrics are, besides the local API.
type MetricsConfig struct {
	// The address:port at which GET /metrics is answered, such as
	// 127.0.0.1:9464, or :9464 for all of the node's. Anybody who reaches it
	// can read the metrics, since it has no protection. Default: none.
	Listen string `json:"listen,omitempty"`
}

// ProxyConfig says how this node's L7 proxy is run.
type ProxyConfig struct {
	// The cgroup v2 directory for the proxy's process. Set it where whatever
	// supervises the agent kills the agent's whole cgroup: connections through
	// the proxy would end with it. Default: the agent's cgroup.
	Cgroup string `json:"cgroup,omitempty"`
	// How many of all requests are logged, in percent, 0 to 100. Each is a line
	// in the log. Default 0.
	AccessLog float64 `json:"accessLog,omitempty"`
	// The collector that spans are sent to, by gRPC: http://HOST:PORT or
	// https://HOST:PORT. Default: no spans are made.
	OTLPEndpoint string `json:"otlpEndpoint,omitempty"`
}

// KubernetesConfig says how the API server of this cluster is reached.
type KubernetesConfig struct {
	// A kubeconfig file, with the API server's address and the agent's
	// credentials.
	Kubeconfig string `json:"kubeconfig,omitempty"`
	// The context of that file. Default: its current one.
	Context string `json:"context,omitempty"`
	// true: the agent is a pod and uses its service account. Not together with
	// kubeconfig. Default false.
	InCluster bool `json:"inCluster,omitempty"`
	// The address:port at which load balancers ask, at /healthz, whether the
	// node takes clients, as they ask kube-proxy. off is nowhere. With
	// cluster.chained kube-proxy answers, and this has no effect. Default
	// :10256, at all of the node's addresses.
	Healthz string `json:"healthz,omitempty"`
}

// Enabled tells whether the node is one of a Kubernetes cluster.
func (k KubernetesConfig) Enabled() bool { return k.InCluster || k.Kubeconfig != "" }

// XDSConfig says where Envoy's discovery protocol is served.
type XDSConfig struct {
	// The address:port at which clients with a certificate for it are
	// answered, such as 172.29.1.11:7960. Default: none.
	Listen string `json:"listen,omitempty"`
}

// GossipConfig says how this node gossips with the others of its cluster and,
// as a speaker, of the mesh.
type GossipConfig struct {
	// The file with this node's copy of the mesh's gossip keys: base64 of 32
	// bytes each, one a line, the first one encrypts. The agent makes it from
	// what the cluster's etcd has, and writes it when keys are changed. Default
	// gossip.keys in stateDir.
	KeyFile string `json:"keyFile,omitempty"`
	// The mesh's name, a DNS label, the same in all of its clusters. Clusters
	// of different meshes cannot be connected. Default causeway.
	Mesh string `json:"mesh,omitempty"`
	// The port, UDP and TCP at the node's address, for gossip between the
	// nodes of the cluster; the same on all of them. Default 7956, beside
	// memberlist's 7946, which MetalLB has on many nodes.
	Port uint16 `json:"port,omitempty"`
	// The same for gossip between clusters; the same on all nodes of the mesh.
	// Default 7957.
	MeshPort uint16 `json:"meshPort,omitempty"`
}

// KVStoreConfig says how to reach an etcd; client certificates are required.
type KVStoreConfig struct {
	// The URLs of etcd's members, such as ["https://172.29.1.2:2379"]. An agent
	// uses one at a time, and another one if that does not answer.
	Endpoints []string `json:"endpoints"`
	// The certificate of the cluster's authority (PEM). Default
	// /etc/causeway/pki/ca.crt.
	CAFile string `json:"caFile,omitempty"`
	// The agent's certificate (PEM), which the agent renews there. Default
	// /etc/causeway/pki/agent.crt.
	CertFile string `json:"certFile,omitempty"`
	// The key of that certificate, with mode 0600. Default
	// /etc/causeway/pki/agent.key.
	KeyFile string `json:"keyFile,omitempty"`
}

// PeeringConfig says how this cluster is joined with others.
type PeeringConfig struct {
	// The TCP port, at the node's address, of the API between clusters. Default
	// 7958.
	Port uint16 `json:"port,omitempty"`
	// The host:port at which other clusters reach that API, if it is not at the
	// nodes' addresses, as behind a NAT or a load balancer.
	Endpoints []string `json:"endpoints,omitempty"`
	// The URLs at which other clusters reach this cluster's etcd. Default
	// kvstore.endpoints.
	StoreEndpoints []string `json:"storeEndpoints,omitempty"`
	// The ranges from which a peer's range gets its local name, if this cluster
	// or another peer has the same addresses. Nothing that pods have to reach may
	// lie in them. Names that are given stay when this changes. Default
	// 100.104.0.0/13, 100.112.0.0/12, 100.64.0.0/11 and fdca:5e00::/24.
	Aliases []netip.Prefix `json:"aliases,omitempty"`
	// How many entries this node takes from each peer at most, and 2 KiB of
	// memory for each of them; at least 1000. What a peer has beyond that is
	// left out, and status says so. More lets a peer fill more of the node's
	// memory. Default 250000.
	Quota int `json:"quota,omitempty"`
}
