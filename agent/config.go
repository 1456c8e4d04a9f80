package agent

import (
	"net/netip"

	"causeway/identity"
	"causeway/k8s/settings"
	"causeway/observe/api"
	"causeway/policy"
)

//go:generate go run causeway/deploy/reference ..

// Config is an agent's configuration, which "clustermesh agent --config FILE"
// reads from YAML.
//
// The comments of its fields are the reference in docs/use/configuration.md,
// which go generate writes. Each gives the field's purpose, unit, default and
// trade-offs.
type Config struct {
	// Settings that must match on all nodes of the cluster.
	Cluster ClusterConfig `json:"cluster"`
	// Settings specific to this node.
	Node NodeConfig `json:"node"`
	// The connection to this cluster's etcd.
	KVStore KVStoreConfig `json:"kvstore"`
	// This node's own etcd user, instead of the certificate that all nodes share.
	NodeCredentials NodeCredentialsConfig `json:"nodeCredentials,omitzero"`
	// WireGuard encryption between nodes.
	Encryption EncryptionConfig `json:"encryption,omitzero"`
	// How pod traffic travels within the cluster: tunnel, or hybrid for
	// [native routing](cni.md#native-routing) between the nodes whose network carries pod
	// IPs. Hybrid needs encryption.mode inter-cluster or off. Default tunnel.
	Routing api.RoutingMode `json:"routing,omitempty"`
	// Source NAT for pod traffic that leaves the mesh.
	Masquerade MasqueradeConfig `json:"masquerade,omitzero"`
	// How Services are served to external clients.
	LoadBalancer settings.LoadBalancer `json:"loadBalancer,omitzero"`
	// Sizes of the BPF maps that grow with the mesh.
	Maps MapsConfig `json:"maps,omitzero"`
	// [BIG TCP](cni.md#big-tcp) for pods: off, on or auto. It raises the GSO and GRO
	// limits of the node's interfaces. With auto, it is enabled only while it slows
	// down no path. Default off.
	BigTCP api.BigTCPMode `json:"bigTCP,omitempty"`
	// How network policies are enforced.
	Policy PolicyConfig `json:"policy,omitzero"`
	// IDs of the [limitations](troubleshooting.md#acknowledging-a-limitation) that you accept. They then do not
	// degrade the node's status. Default: none.
	Acknowledge []string `json:"acknowledge,omitempty"`
	// The Prometheus endpoint.
	Metrics MetricsConfig `json:"metrics,omitzero"`
	// Flow records: connections, drops, policy verdicts, requests and DNS
	// queries.
	Flows FlowsConfig `json:"flows,omitzero"`
	// Hubble's gRPC API, which serves the flows of the whole mesh.
	Hubble HubbleConfig `json:"hubble,omitzero"`
	// The read-only API that the [shared UI](flows.md#shared-ui) queries.
	UI UIConfig `json:"ui,omitzero"`
	// The xDS server for Envoy and proxyless gRPC clients.
	XDS XDSConfig `json:"xds,omitzero"`
	// Failure detection between nodes.
	Gossip GossipConfig `json:"gossip,omitzero"`
	// How peers reach this cluster. The list of peers is stored in etcd.
	Peering PeeringConfig `json:"peering,omitzero"`
	// Transit nodes, which relay traffic to peers whose nodes are not reachable.
	Transit TransitConfig `json:"transit,omitzero"`
	// The authoritative DNS server for host names that several clusters serve.
	GlobalDNS GlobalDNSConfig `json:"globalDNS,omitzero"`
	// [Service names](hosts.md#service-names-on-hosts) on a host without Kubernetes.
	HostDNS HostDNSConfig `json:"hostDNS,omitzero"`
	// The L7 proxy process.
	Proxy ProxyConfig `json:"proxy,omitzero"`
	// Limits of the processes that outlive the agent: the L7 proxy, the gateway
	// proxy, userspace WireGuard, the transit process and the DNS server.
	Companions CompanionsConfig `json:"companions,omitzero"`
	// The connection to the Kubernetes API server. Without this section, pods
	// and Services are managed through the agent's local API.
	Kubernetes KubernetesConfig `json:"kubernetes,omitzero"`
	// X.509 SVIDs for pods, through the SPIFFE Workload API.
	WorkloadIdentity WorkloadIdentityConfig `json:"workloadIdentity,omitzero"`
	// The Workload API's Unix socket without Kubernetes.
	WorkloadSocket WorkloadSocketConfig `json:"workloadSocket,omitzero"`
	// The connection to the controller, for features that need its Secrets.
	NodeAPI NodeAPIConfig `json:"nodeAPI,omitzero"`
	// Ports of etcd and the controller that host firewall policies must not block.
	ControlPorts ControlPortsConfig `json:"controlPorts,omitzero"`
	// Unix socket of the local API. Default /run/causeway/agent.sock.
	Socket string `json:"socket,omitempty"`
	// Directory for keys, peer certificates and pod state. It must persist
	// across reboots: a node that loses it is treated as a new machine. Default
	// /var/lib/causeway.
	StateDir string `json:"stateDir,omitempty"`
	// Directory on a BPF file system where programs and maps are pinned, so
	// that forwarding continues while the agent is down. Each agent on a
	// machine needs its own, and mounts the file system if it is missing.
	// Default /sys/fs/bpf/causeway.
	BPFFS string `json:"bpffs,omitempty"`
	// The cgroup v2 directory for socket load balancing. Processes outside it
	// cannot reach Services. Default: the root of the cgroup2 mount.
	Cgroup string `json:"cgroup,omitempty"`
	// Log level: debug, info, warn or error. Default info.
	LogLevel string `json:"logLevel,omitempty"`

	// CNIConfDir is the value of --cni-conf-dir, where the agent detects Cilium.
	// Support bundles include its configurations.
	CNIConfDir string `json:"-"`
	// JoinChain, if set, puts the CNI plugin in the node's chain unless it is
	// there. The agent calls it once it can serve the plugin.
	JoinChain func() error `json:"-"`
	// Joined is true on a host that "clustermesh join" has set up. Causeway is a guest
	// there, and leaves its routing and its networks as they are.
	Joined bool `json:"-"`
}

// ClusterConfig holds the settings shared by all nodes of a cluster.
type ClusterConfig struct {
	// Cluster name in the mesh, a DNS label. It cannot be changed later.
	Name string `json:"name"`
	// Cluster ID, 1 to 255. An explicit ID never changes; a peer that already
	// uses it assigns an alias ID. Default: a random ID, stored in etcd and
	// replaced if it conflicts when the cluster gets its first peer.
	ConfiguredID identity.ClusterID `json:"id,omitempty"`
	// Pod CIDRs: IPv4, IPv6, or both for dual stack. They may overlap with
	// other clusters'.
	PodCIDRs []netip.Prefix `json:"podCIDRs"`
	// Service CIDRs, at most one per IP family. They may overlap with other
	// clusters'.
	ServiceCIDRs []netip.Prefix `json:"serviceCIDRs"`
	// Enables chained mode: another CNI plugin provides the pod network, and
	// Causeway handles cross-cluster traffic, global Services and the policies
	// that the other plugin does not read. Default false.
	Chained bool `json:"chained,omitempty"`
	// Routes to each pod's address instead of a pod CIDR per node, as the AWS VPC
	// CNI, Azure CNI and the IPAM of Calico and Cilium require. It needs chained
	// mode. podCIDRs is then needed only for real pod IPs between clusters,
	// and node.podCIDRs is not used. Default false.
	RouteByAddress bool `json:"routeByAddress,omitempty"`
	// Declares that podCIDRs contain only pods. With routeByAddress, encryption mode
	// all needs that outside an overlay, because it drops packets to
	// [unknown addresses](security.md#unknown-pods) in them. Default false.
	ExclusivePodCIDRs bool `json:"exclusivePodCIDRs,omitempty"`
	// Leaves the traffic between clusters to Cilium's ClusterMesh until it is
	// [taken over](migrate-mesh.md). It needs routeByAddress and Kubernetes,
	// and costs a few map lookups per packet. Default false.
	Standby bool `json:"standby,omitempty"`
	// CIDRs outside the pod network whose addresses may be
	// [backends for peers](share.md#external-backends). Whoever can create a Service can
	// then offer any port in them. Default: none.
	ExternalBackendCIDRs []netip.Prefix `json:"externalBackendCIDRs,omitempty"`
	// Up to 16 labels of this cluster, such as {area: eu}, for the annotations
	// causeway.io/prefer and causeway.io/only-clusters. Peers see them. The label
	// region defaults to node.region.
	Labels map[string]string `json:"labels,omitempty"`
}

// PolicyConfig holds the policy mode.
type PolicyConfig settings.Policy

func (c PolicyConfig) mode() policy.Mode { return policy.Mode{Enforcement: c.Mode, Audit: c.Audit} }

// maxZoneLength is the limit of a Kubernetes label value, in bytes.
const maxZoneLength = 63

// NodeConfig holds the settings specific to one node.
type NodeConfig struct {
	// Node name, a DNS label unique in the cluster. On Kubernetes it must match
	// the Node object, and a name with dots is shortened to its first label and a
	// hash. Default: the short hostname, or $NODE_NAME on Kubernetes.
	Name string `json:"name,omitempty"`
	// Node IP (IPv4 or IPv6), used as the tunnel endpoint. Default on
	// Kubernetes: the Node's first InternalIP.
	Address netip.Addr `json:"address,omitzero"`
	// Interface whose primary IPv4 address is the node IP, instead of address, for
	// DHCP. The agent exits for a restart when it changes. Default: none.
	Interface string `json:"interface,omitempty"`
	// Node IP of the other family, if any. Pod traffic to it is tunneled too,
	// and external clients reach backends on it through any node. Default on
	// Kubernetes, if node.address is unset: the Node's first InternalIP of that
	// family, unless it is inside the cluster's CIDRs.
	OtherAddress netip.Addr `json:"otherAddress,omitzero"`
	// Public IP that 1:1 NAT maps to node.address, in the same family. Peers that
	// cannot reach node.address send to it. Default on Kubernetes, if node.address
	// is unset: the Node's first ExternalIP of that family.
	PublicAddress netip.Addr `json:"publicAddress,omitzero"`
	// This node's pod CIDRs, within cluster.podCIDRs and at most one per IP
	// family. The first four addresses are reserved. Default on Kubernetes: the
	// Node's spec.podCIDRs.
	PodCIDRs []netip.Prefix `json:"podCIDRs"`
	// The node's failure domain, such as an availability zone or a rack. A
	// cluster's gossip speakers are spread over its zones. Flows and peers see
	// it only if it is a valid label value. Default on Kubernetes: the Node's
	// topology.kubernetes.io/zone label.
	Zone string `json:"zone,omitempty"`
	// The physical zone, for clusters that have different names for one zone.
	// Default on Kubernetes: the Node's causeway.io/zone-id or
	// topology.k8s.aws/zone-id label.
	ZoneID string `json:"zoneID,omitempty"`
	// The node's region. Default on Kubernetes: the Node's
	// topology.kubernetes.io/region label.
	Region string `json:"region,omitempty"`
	// UDP port on which this node receives VXLAN. Default 4789 (RFC 7348).
	VXLANPort uint16 `json:"vxlanPort,omitempty"`
	// Upper limit for the MTU of the network between nodes, in bytes, for a path
	// that is narrower than the node's interface. Pods get this less the tunnels'
	// overhead. At least 1280, or 1440 with IPv6 pods. Default: the interface's MTU.
	MTU int `json:"mtu,omitempty"`

	object string // see Config.nodeObject
	// fromObject is true if the Node was read at startup. externalIPs are its
	// ExternalIPs at that time.
	fromObject  bool
	externalIPs []netip.Addr
	labeled     identity.Locality // from its labels at that time
}

// EncryptionConfig configures WireGuard between nodes.
type EncryptionConfig struct {
	// Traffic to encrypt: all, inter-cluster or off. Use the same mode on all
	// nodes of a cluster. The last two use less CPU but leave some or all pod
	// traffic unencrypted. Default all, or inter-cluster in chained mode.
	Mode identity.Encryption `json:"mode,omitempty"`
	// WireGuard implementation: kernel, userspace or auto. Userspace needs no
	// kernel support but uses more CPU. Default auto, which prefers the kernel.
	Kind string `json:"kind,omitempty"`
	// Two UDP ports: one for the current key and one for the next key during
	// rotation. Default [51871, 51872].
	Ports []uint16 `json:"ports,omitempty"`
	// Key rotation interval, with 10% jitter. The minimum is 1m, and 0 disables
	// rotation. A rotation costs one handshake per node and drops no packets.
	// Default 720h (30 days).
	RotateEvery string `json:"rotateEvery,omitempty"`
	// Keepalive interval, 1s to 1h, for a node behind NAT. Each interval sends
	// one packet to every node in the mesh. Default 0 (disabled).
	Keepalive string `json:"keepalive,omitempty"`
	// The cgroup v2 directory for userspace WireGuard. Set it if the supervisor
	// kills the agent's whole cgroup, which would interrupt encrypted traffic.
	// Default: "wireguard" in $CAUSEWAY_COMPANION_CGROUP if that is set, otherwise
	// the agent's cgroup.
	Cgroup string `json:"cgroup,omitempty"`
	// Name prefix of the WireGuard devices; 0 or 1 is appended. Default
	// causeway-wg, or cni-causeway beside Cilium and in a chained cluster whose first IP family is IPv6.
	DeviceName string `json:"deviceName,omitempty"`
}

// TransitConfig configures the relaying of traffic through transit nodes.
type TransitConfig struct {
	// Accept inbound transit links from peers. Default true if port or
	// peering.transitEndpoints is set. Otherwise the cluster only makes outbound
	// connections.
	Expose bool `json:"expose,omitempty"`
	// UDP and TCP port that transit nodes expose to peers. Default 7970.
	Port uint16 `json:"port,omitempty"`
	// Select this node as a transit node (true), or exclude it (false). Default:
	// the Node's label causeway.io/transit. If no node is selected, three are
	// chosen automatically.
	Node *bool `json:"node,omitempty"`
	// Relay between all transit peers that agree to it, as their hub, except those
	// denied by clustermesh hub deny or a Peering's spec.relay. Set it on all agents.
	Hub bool `json:"hub,omitempty"`
	// UDP and TCP port on which a transit node serves its own cluster's nodes.
	// Default 7971.
	ClusterPort uint16 `json:"clusterPort,omitempty"`
	// UDP port on the loopback interface to which WireGuard sends packets for
	// transit peers. Default 7972.
	ForwardPort uint16 `json:"forwardPort,omitempty"`
	// HTTP proxy for TCP connections to peers' transit ports, as http://HOST:PORT
	// or https://HOST:PORT. It must allow CONNECT to them. Default: none.
	Proxy string `json:"proxy,omitempty"`
	// Comma-separated domains, IP addresses and CIDRs to dial without the proxy,
	// as in NO_PROXY. Default: none.
	NoProxy string `json:"noProxy,omitempty"`
	// File with USER:PASSWORD for the proxy's basic authentication. Changes take
	// effect within 15 s. Default: none.
	ProxyCredentialsFile string `json:"proxyCredentialsFile,omitempty"`
	// PEM file with the CA of an HTTPS proxy. Default: public CAs.
	ProxyCAFile string `json:"proxyCAFile,omitempty"`
	// The cgroup v2 directory for the transit process. Default: "transit" next to
	// encryption.cgroup if that is set, otherwise the agent's cgroup.
	Cgroup string `json:"cgroup,omitempty"`
}

// MasqueradeConfig configures source NAT.
type MasqueradeConfig settings.Masquerade

// MapsConfig sets the [sizes of BPF maps](sizing.md#limits), from 64 to 16777216
// entries. An agent resizes its maps when it starts, and keeps their entries.
type MapsConfig struct {
	// Maximum number of pod and node IPs and CIDRs in the mesh. Unused capacity
	// takes no memory. Default 524288.
	Addresses int `json:"addresses,omitempty"`
	// Maximum number of backends of all Services, counted once per port. Unused
	// capacity takes 48 bytes of kernel memory per entry. Default 262144.
	Backends int `json:"backends,omitempty"`
	// Maximum number of frontends (IP and port) of all Services. Unused capacity
	// takes 64 bytes of kernel memory per entry. Default 65536.
	Frontends int `json:"frontends,omitempty"`
	// Maximum number of connections in each connection table, from 256 to
	// 4000000. Default: depends on the node's memory and CPUs.
	Connections int `json:"connections,omitempty"`
}

// MetricsConfig configures the Prometheus endpoint.
type MetricsConfig struct {
	// Listen address for /metrics, such as 127.0.0.1:9464 or :9464. The
	// endpoint is unauthenticated. Default: disabled.
	Listen string `json:"listen,omitempty"`
}

// FlowsConfig configures flow records.
type FlowsConfig settings.Flows[FlowOTLPConfig]

// FlowOTLPConfig configures the export over OTLP.
type FlowOTLPConfig struct {
	// The collector's HOST:PORT. Default: disabled.
	Endpoint string `json:"endpoint,omitempty"`
	// Connect without TLS. Default false.
	Insecure bool `json:"insecure,omitempty"`
	// CA certificates (PEM) that verify the collector. Default: public CAs.
	CAFile string `json:"caFile,omitempty"`
	// Client certificate (PEM) for mTLS. Default: none.
	CertFile string `json:"certFile,omitempty"`
	// The client certificate's private key. Default: none.
	KeyFile string `json:"keyFile,omitempty"`
	// File of request headers, such as Authorization, with one NAME: VALUE per
	// line. Changes apply without a restart. Default: none.
	HeadersFile string `json:"headersFile,omitempty"`
}

// ProxyConfig configures the L7 proxy process.
type ProxyConfig struct {
	// The cgroup v2 directory for the proxy. Set it if the supervisor kills the
	// agent's whole cgroup, which would close proxied connections. The gateway
	// proxy's has "-gateway" appended. Default: "proxy" in
	// $CAUSEWAY_COMPANION_CGROUP if that is set, otherwise the agent's cgroup.
	Cgroup string `json:"cgroup,omitempty"`
	// Percentage of requests to log, 0 to 100, one line each. Default 0, or 100
	// with accessLogStdout.
	AccessLog float64 `json:"accessLog,omitempty"`
	// Write the access log to the agent's standard output as JSON, instead of to
	// the proxies' log files. Default false.
	AccessLogStdout bool `json:"accessLogStdout,omitempty"`
	// OTLP/gRPC collector for trace spans: http://HOST:PORT or
	// https://HOST:PORT. Default: tracing is disabled.
	OTLPEndpoint string `json:"otlpEndpoint,omitempty"`
	// CA certificates (PEM) that verify an https collector. Changes apply when
	// the agent restarts. Default: public CAs.
	OTLPCAFile string `json:"otlpCAFile,omitempty"`
	// Fraction of requests without a traceparent header that start a trace, 0
	// to 1. Other requests follow that header's sampled flag. Default 0.01.
	TraceSampleRate *float64 `json:"traceSampleRate,omitempty"`
}

// CompanionsConfig limits the processes that outlive the agent.
type CompanionsConfig struct {
	// Memory limit of each of them in MiB, at least 256. A proxy allows about 25
	// sockets per MiB. Default: a quarter of the node's memory, and at least 1024.
	Memory int `json:"memory,omitempty"`
	// Their cgroup v2 CPU weight, 1 to 10000. On a saturated node, more of it
	// lowers latency and leaves less for pods. Default: a third of the weight of
	// all pods, and at least 100.
	CPUWeight int `json:"cpuWeight,omitempty"`
}

// KubernetesConfig configures the API server connection.
type KubernetesConfig struct {
	// Path of a kubeconfig file with the agent's credentials.
	Kubeconfig string `json:"kubeconfig,omitempty"`
	// The kubeconfig context. Default: the current context.
	Context string `json:"context,omitempty"`
	// Use the pod's service account. Cannot be combined with kubeconfig.
	// Default false.
	InCluster bool `json:"inCluster,omitempty"`
	// Listen address for the kube-proxy-compatible /healthz endpoint, or off.
	// Ignored in chained mode, where kube-proxy serves it. Default :10256.
	Healthz string `json:"healthz,omitempty"`
	// The controller allocates the Nodes' pod CIDRs. The agent then waits for
	// its own, and status reports nodes that get none. Default false.
	AllocateNodeCIDRs bool `json:"allocateNodeCIDRs,omitempty"`
}

// Enabled reports whether the node is part of a Kubernetes cluster.
func (k KubernetesConfig) Enabled() bool { return k.InCluster || k.Kubeconfig != "" }

// HubbleConfig configures the listeners of Hubble's API.
type HubbleConfig struct {
	// Path of the Unix socket, which only root can use, or none to disable it.
	// Default: hubble.sock next to the local API's agent.sock, or
	// NAME-hubble.sock next to NAME.sock.
	Socket string `json:"socket,omitempty"`
	// Listen address for mTLS, such as 0.0.0.0:7959. Clients need a certificate
	// from "clustermesh certs issue --for hubble". Default: disabled.
	Listen string `json:"listen,omitempty"`
	// Loopback address for plaintext, such as 127.0.0.1:4245, for "kubectl
	// port-forward". Every process in the node's network namespace can then read
	// flows. Default: disabled.
	Loopback string `json:"loopback,omitempty"`
}

// UIConfig configures the listener for the shared UI.
type UIConfig struct {
	// Listen address for mTLS, such as 0.0.0.0:7969. It accepts only the
	// certificate that the controller issues to the UI. Default: disabled.
	Listen string `json:"listen,omitempty"`
}

// WorkloadIdentityConfig configures the SPIFFE Workload API.
type WorkloadIdentityConfig struct {
	// Serve the Workload API to this node's pods. On Kubernetes it requires
	// nodeAPI. Default false.
	Enabled bool `json:"enabled,omitempty"`
	// TCP port on the node's IPs, except in chained mode. Default 7967.
	Port uint16 `json:"port,omitempty"`
	// Name of the CSI driver for the SVID volume, or none. Default csi.spiffe.io.
	CSIDriver string `json:"csiDriver,omitempty"`
	// The kubelet's root directory as the agent sees it. Default: /var/lib/kubelet
	// with kubernetes.inCluster, and otherwise no volume.
	KubeletDir string `json:"kubeletDir,omitempty"`
	// SVID lifetime without Kubernetes, 10s to 24h. Use the same value on all
	// nodes of a cluster. A stolen key is valid this long. Default 1h.
	TTL string `json:"ttl,omitempty"`
	// SPIFFE trust domain, if agents sign SVIDs: without Kubernetes and
	// nodeCredentials. Use the same value on all nodes. Default CLUSTER.MESH.
	TrustDomain string `json:"trustDomain,omitempty"`
	// Which pods share a SPIFFE ID, if agents sign SVIDs: namespace,
	// service-account or pod. Default service-account.
	Granularity string `json:"granularity,omitempty"`
	// File that declares other trust domains, if agents sign SVIDs. It is read
	// again when it changes. Default: what other nodes declare.
	FederationFile string `json:"federationFile,omitempty"`
	// IP:PORT of the SPIFFE bundle endpoint, if agents sign SVIDs. Default: none.
	BundleEndpoint string `json:"bundleEndpoint,omitempty"`
	// Certificate file of the bundle endpoint, for the profile https_web.
	// Default: the profile https_spiffe.
	BundleEndpointCert string `json:"bundleEndpointCert,omitempty"`
	// Key file of bundleEndpointCert. Default: none.
	BundleEndpointKey string `json:"bundleEndpointKey,omitempty"`
	// JWT-SVID lifetime where agents sign SVIDs, 10s to 1h. Default 5m.
	JWTTTL string `json:"jwtTTL,omitempty"`
	// URL in the iss claim of JWT-SVIDs where agents sign SVIDs. Use the same
	// value on all nodes of a cluster. Default: no such claim.
	JWTIssuer string `json:"jwtIssuer,omitempty"`
	// IP:PORT or :PORT on which to serve OIDC discovery over HTTP. It requires
	// jwtIssuer. Default: not served.
	OIDCListen string `json:"oidcListen,omitempty"`
}

// WorkloadSocketConfig configures the Workload API's Unix socket on a machine
// without Kubernetes.
type WorkloadSocketConfig struct {
	// Path of the socket, such as /run/spiffe/agent.sock. Any user may connect.
	// It requires workloadIdentity.enabled and Linux 6.5. Default: no socket.
	Path string `json:"path,omitempty"`
	// Identities of processes outside pods. The first entry that matches applies.
	// Default: only pods get SVIDs.
	Processes []WorkloadProcessConfig `json:"processes,omitempty"`
}

// WorkloadProcessConfig gives an identity to the host processes of a user, of a
// systemd unit, or of both at once.
type WorkloadProcessConfig struct {
	// Name or UID of the process's effective user. Default: any user in the unit.
	User string `json:"user,omitempty"`
	// A system unit, such as nginx.service. Default: any unit.
	Unit string `json:"unit,omitempty"`
	// Namespace in the SPIFFE ID.
	Namespace string `json:"namespace"`
	// Service account in the SPIFFE ID.
	ServiceAccount string `json:"serviceAccount"`
}

// NodeAPIConfig configures the connection to the controller's node API.
type NodeAPIConfig struct {
	// The controller's namespace, which has the ConfigMap causeway-node-api.
	// Default: the agent does not call the controller.
	Namespace string `json:"namespace,omitempty"`
	// Path of a ServiceAccount token that is bound to the agent's pod and has the
	// audience causeway-controller. It is read for each call.
	TokenFile string `json:"tokenFile,omitempty"`
}

// ControlPortsConfig names the control plane's TCP ports, if they were changed.
type ControlPortsConfig struct {
	// The peer port of etcd members. Default: 2380 and 7962.
	EtcdPeer uint16 `json:"etcdPeer,omitempty"`
	// The node API's port. Default 7966.
	NodeAPI uint16 `json:"nodeAPI,omitempty"`
	// The CA holder's port. Default 7968.
	Holder uint16 `json:"holder,omitempty"`
}

// XDSConfig configures the xDS server.
type XDSConfig struct {
	// Listen address for xDS over mTLS, such as 172.29.1.11:7960. Default:
	// disabled.
	Listen string `json:"listen,omitempty"`
}

// GossipConfig configures gossip within and between clusters.
type GossipConfig struct {
	// Local copy of the gossip keys, one base64-encoded 32-byte key per line.
	// The first is used for encryption. The agent creates the file from etcd
	// and updates it on rotation. Default gossip.keys in stateDir.
	KeyFile string `json:"keyFile,omitempty"`
	// Mesh name, a DNS label. Only clusters with the same mesh name can
	// connect. Default causeway.
	Mesh string `json:"mesh,omitempty"`
	// TCP and UDP port for gossip within the cluster. It must match on all its
	// nodes. Default 7956, because MetalLB often uses memberlist's 7946.
	Port uint16 `json:"port,omitempty"`
	// TCP and UDP port for gossip between clusters. It must match across the
	// mesh. Default 7957.
	MeshPort uint16 `json:"meshPort,omitempty"`
}

// KVStoreConfig configures the etcd connection, which requires mTLS.
type KVStoreConfig struct {
	// URLs of the etcd members, such as ["https://172.29.1.2:2379"]. The agent
	// uses one at a time and fails over to the others. Without a host, as in
	// "https://:7961", the member is at this node's IP.
	Endpoints []string `json:"endpoints"`
	// The cluster's CA certificate (PEM). Default /etc/causeway/pki/ca.crt.
	CAFile string `json:"caFile,omitempty"`
	// The agent's client certificate (PEM), which it renews in place. Default
	// /etc/causeway/pki/agent.crt.
	CertFile string `json:"certFile,omitempty"`
	// The agent's private key (PEM), with mode 0600. Default
	// /etc/causeway/pki/agent.key.
	KeyFile string `json:"keyFile,omitempty"`
}

// NodeCredentialsConfig configures
// [per-node credentials](security.md#per-node-credentials).
type NodeCredentialsConfig struct {
	// Get a certificate for this node from the controller, or from "clustermesh
	// kvstore --node-credentials", and keep it in stateDir. The files in the
	// kvstore section are then ignored. Default false. Without Kubernetes, a node
	// enables it automatically when its cluster migrates.
	Enabled bool `json:"enabled,omitempty"`
	// Without Kubernetes, the file with a token from "clustermesh node token". It
	// is read only while the node has no valid certificate. Default
	// /etc/causeway/join-token.
	JoinTokenFile string `json:"joinTokenFile,omitempty"`
	// Without Kubernetes, the node API's addresses (host:port). Default: the hosts
	// of kvstore.endpoints, port 7966.
	Endpoints []string `json:"endpoints,omitempty"`
}

// PeeringConfig configures connections to other clusters.
type PeeringConfig struct {
	// TCP port of the peering API. Default 7958.
	Port uint16 `json:"port,omitempty"`
	// Peering API addresses (host:port) to advertise, for use behind NAT or a
	// load balancer. Default: the node IPs.
	Endpoints []string `json:"endpoints,omitempty"`
	// The etcd URLs to advertise to peers. Default kvstore.endpoints.
	StoreEndpoints []string `json:"storeEndpoints,omitempty"`
	// The etcd URLs for peers that use public addresses. etcd's certificate need
	// not cover them. Default storeEndpoints, with nodes' public IPs in place of
	// their node IPs.
	PublicStoreEndpoints []string `json:"publicStoreEndpoints,omitempty"`
	// Up to 8 addresses (host:port) at which peers reach the transit port, such as
	// a load balancer's. Default on Kubernetes: those of the Service
	// causeway-transit. Without any, the cluster only makes outbound connections.
	TransitEndpoints []string `json:"transitEndpoints,omitempty"`
	// Pool of alias CIDRs for peers whose CIDRs may be in use in this cluster's
	// network or mesh. It must not contain addresses that pods need to reach.
	// Changing it does not affect existing aliases. Default 244.0.0.0/7 and
	// fdca:5e00::/24.
	Aliases []netip.Prefix `json:"aliases,omitempty"`
	// Gives new connections aliases even for known, disjoint pod CIDRs, if either
	// cluster is routed by address. A peer then cannot claim any real IP, but
	// software that advertises pod IPs fails. Default false.
	AliasPodIPs bool `json:"aliasPodIPs,omitempty"`
	// Maximum number of entries imported from each peer, with a memory budget
	// of 2 KiB per entry. A pod needs about two. The minimum is 1000. Excess
	// entries are ignored and reported in status. Default 250000.
	Quota int `json:"quota,omitempty"`
}
