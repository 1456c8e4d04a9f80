package identity

import (
	"net/netip"
	"time"

	"causeway/internal/clusterlabels"
	"causeway/internal/codec"
)

// Version orders one owner's writes, whether they arrive through etcd or
// gossip. The higher incarnation (the start time of the owner's agent, in Unix
// nanoseconds) wins, and then the higher sequence number.
type Version struct {
	Incarnation uint64 `json:"incarnation"`
	Sequence    uint64 `json:"sequence"`
}

// Newer reports whether v was written after w.
func (v Version) Newer(w Version) bool {
	if v.Incarnation != w.Incarnation {
		return v.Incarnation > w.Incarnation
	}
	return v.Sequence > w.Sequence
}

// VersionOf returns the version of a stored address or slice, or false if the
// value cannot be decoded.
func VersionOf(value []byte) (v Version, ok bool) {
	value, err := codec.Expand(value)
	return v, err == nil && codec.Unmarshal(value, &v) == nil
}

// NodeName names a node in the mesh.
type NodeName struct {
	Cluster string `json:"cluster"`
	Node    string `json:"node"`
}

func (n NodeName) String() string { return n.Cluster + "/" + n.Node }

// Node is a row of the nodes table: a machine that owns addresses.
type Node struct {
	Cluster   string    `json:"cluster"`
	ClusterID ClusterID `json:"clusterID"`
	Name      string    `json:"name"`
	// IDAlias is that of the node's cluster. It comes from the peer record.
	IDAlias IDAlias `json:"idAlias,omitzero"`
	// Address identifies the node in all tables and maps. It is the node's
	// underlay IP, where tunnels terminate, or its stand-in if Path is indirect.
	Address netip.Addr `json:"address"`
	// Path and RealAddress, the IP that the node has published, are set only for
	// a peer on an indirect path; see WithPath.
	Path        Path       `json:"path,omitempty"`
	RealAddress netip.Addr `json:"realAddress,omitzero"`
	// FormerAddress is RealAddress for a while after the peer has left the direct
	// path. Pods' packets to it stay in the tunnel, because they may belong to
	// connections that were encrypted until then.
	FormerAddress netip.Addr `json:"formerAddress,omitzero"`
	// PublicAddress is the IP that 1:1 NAT maps to the node, if any. Only WireGuard sends to
	// it, and it is never routed. It has the family of Address.
	PublicAddress netip.Addr `json:"publicAddress,omitzero"`
	// OtherAddress is the node's IP in the other address family, if any. It is
	// set only for nodes in the local cluster: no tunnel terminates there to
	// prove ownership, so a peer could claim any address.
	OtherAddress netip.Addr `json:"otherAddress,omitzero"`
	// PodCIDRs are the CIDRs from which the node allocates pod IPs, with
	// aliases applied. RealPodCIDRs holds the originals, or nil if they are the
	// same.
	PodCIDRs     []netip.Prefix `json:"podCIDRs"`
	RealPodCIDRs []netip.Prefix `json:"realPodCIDRs,omitempty"`
	// Number replaces PodCIDRs in a cluster that is routed by address, and is
	// otherwise 0. Families then lists the pods' IP families, primary first.
	Number   uint16   `json:"number,omitempty"`
	Families []Family `json:"families,omitempty"`
	// Ranges holds the pod CIDRs of a numbered node's cluster, with Local equal
	// to Real in the local cluster. It is derived from the cluster entry.
	Ranges Aliases `json:"-"`
	// Dual has those of PodCIDRs or Ranges that work at two addresses.
	Dual DualRanges `json:"-"`
	// AddressAliased is true for a peer's node if either cluster is routed by
	// address. Address is then routed only by its alias (see AddressAliases),
	// because nothing proves that it is not another machine's. It is also true
	// on an indirect path, where Address is the alias.
	AddressAliased bool `json:"addressAliased,omitempty"`
	// PeeringPort is the TCP port of the node's peering API.
	PeeringPort uint16 `json:"peeringPort,omitempty"`
	// VXLANPort is the UDP port on which the node receives VXLAN.
	VXLANPort uint16 `json:"vxlanPort,omitempty"`
	// Aliased lists the IDs of the clusters whose pods the node addresses by
	// alias IP.
	Aliased []int `json:"aliased,omitempty"`
	// Instance is generated once per node and persisted in its state directory.
	// A second machine that claims the same name has a different value and is
	// rejected.
	Instance string `json:"instance"`
	// GossipKey is the Ed25519 public key that verifies the node's gossip, or
	// empty if it has none.
	GossipKey []byte `json:"gossipKey,omitempty"`
	// TunnelKeys lists the node's WireGuard keys, preferred key first. It is
	// empty if the node does not encrypt.
	TunnelKeys []TunnelKey `json:"tunnelKeys,omitempty"`
	// Transit is the node's part in relaying traffic to peers.
	Transit NodeTransit `json:"transit,omitzero"`
	// Encryption is the node's encryption mode.
	Encryption Encryption `json:"encryption,omitempty"`
	// MTU is the pod MTU in bytes, or 0 if the node does not publish it.
	MTU int `json:"mtu,omitempty"`
	// Chained is true if another CNI plugin assigns the node's pod IPs. That
	// plugin may use any address in the CIDR except the first two.
	Chained bool `json:"chained,omitempty"`
	// Release is the agent's version; see [Node.IsSupported].
	Release string `json:"release,omitempty"`
	// Bypasses is set only while the node has a Service with an access control.
	Bypasses []Bypass `json:"bypasses,omitempty"`
	// DeniesPods makes other nodes look for the pods behind load balancer IPs.
	DeniesPods PodDenials `json:"deniesPods,omitzero"`
	// EncryptsPods is true if the node, in chained mode, encrypts its primary plugin's
	// pod traffic with the nodes that do so too.
	EncryptsPods bool `json:"encryptsPods,omitempty"`
	// Uninstalled is true once Causeway is being removed from the node. Peers' pods then reach
	// its IPs over their own network. The other nodes of its cluster ignore it.
	Uninstalled bool `json:"uninstalled,omitempty"`
	// NativeRouting is true if the node accepts untunneled pod traffic from its cluster.
	NativeRouting bool `json:"nativeRouting,omitempty"`
	// OverlayIPs lists the IPs of that plugin's tunnel devices, if the node has no
	// pod CIDR. It connects to other nodes' pods from those.
	OverlayIPs []netip.Addr `json:"overlayIPs,omitempty"`
	// Subnets lists up to MaxSubnets networks that the node's external
	// interfaces are on, which determine the addresses that it can announce.
	Subnets []netip.Prefix `json:"subnets,omitempty"`
	// SecondaryIPs lists the node's other IPs in the CIDRs for external backends, so
	// that no other node forwards to them.
	SecondaryIPs []netip.Addr `json:"secondaryIPs,omitempty"`
	// Locality is the node's region and zone, as far as they are known.
	Locality Locality `json:"locality,omitzero"`
	// ClusterLabels are from the agent's configuration; see [Node.AnnouncedLabels]. They are
	// stored as "a=1,b=2".
	ClusterLabels clusterlabels.ClusterLabels `json:"clusterLabels,omitempty"`

	// Only 0.6.0 reads these flags. Every supported agent sets them; see agent/skew06.go.
	AcceptsNumbered bool `json:"acceptsNumbered,omitempty"`
	AliasesIDs      bool `json:"aliasesIDs,omitempty"`
	Boundaries      bool `json:"boundaries,omitempty"`
	ChangesPaths    bool `json:"changesPaths,omitempty"`
	ClusterTunnel   bool `json:"clusterTunnel,omitempty"`
	EtcdProxy       bool `json:"etcdProxy,omitempty"`
	Gateways        bool `json:"gateways,omitempty"`
	Scopes          bool `json:"scopes,omitempty"`

	Version
	// Local is true for the node that the agent runs on.
	Local bool `json:"local,omitempty"`
}

// PodDenials tells in which directions a cluster has rules that deny pods.
type PodDenials struct {
	Ingress bool `json:"ingress,omitempty"`
	Egress  bool `json:"egress,omitempty"`
}

// NodeTransit holds the data that a node's own cluster needs to relay traffic
// for it or through it.
type NodeTransit struct {
	// Key is the X25519 public key that authenticates the node.
	Key []byte `json:"key,omitempty"`
	// Port is where it would serve the cluster's nodes, or 0 if it must not
	// become a transit node.
	Port uint16 `json:"port,omitempty"`
	// Preferred is true if a label or setting makes it a transit node.
	Preferred bool `json:"preferred,omitempty"`
	// Excluded is true if the cluster's load balancer would not use the node. It
	// then has a Port only if it is preferred, or no other node can serve.
	Excluded bool `json:"excluded,omitempty"`
}

const transitKeySize = 32

// MaxSubnets is the limit of Node.Subnets.
const MaxSubnets = 32

// MaxSecondaryIPs is the limit of Node.SecondaryIPs.
const MaxSecondaryIPs = 128

// MaxOverlayIPs is the limit of Node.OverlayIPs.
const MaxOverlayIPs = 16

// Identity is a row of the identities table.
type Identity struct {
	Cluster string `json:"cluster"`
	Number  Number `json:"id"`
	Labels  Labels `json:"labels"`
}

// Address is a row of the addresses table. It maps a prefix to an identity and
// a node.
type Address struct {
	Cluster   string       `json:"cluster"`
	ClusterID ClusterID    `json:"clusterID"`
	Prefix    netip.Prefix `json:"prefix"`
	Identity  Number       `json:"identity"`
	// Node owns the prefix. Packets are sent to its underlay IP, NodeAddress.
	Node        string     `json:"node"`
	NodeAddress netip.Addr `json:"nodeAddress"`
	// Endpoint is "namespace/name" of the pod; empty for a node's own address
	// or its pod CIDR.
	Endpoint string `json:"endpoint,omitempty"`
	// Workload is as in [Endpoint].
	Workload string `json:"workload,omitempty"`
	// Forwarding is set for a forwarder to an external backend.
	Forwarding Forwarding `json:"forwarding,omitzero"`
	// Claimed orders the claims of different nodes to the IP; see NextClaim. It
	// is 0 unless the cluster is routed by address.
	Claimed uint64 `json:"claimed,omitempty"`
	Version
	Local bool `json:"local,omitempty"`
}

// EndpointState is an endpoint's lifecycle state.
type EndpointState string

const (
	EndpointReady       EndpointState = "ready"
	EndpointNotReady    EndpointState = "not-ready"   // reachable, but not used as a service backend
	EndpointTerminating EndpointState = "terminating" // like EndpointNotReady, and shutting down
)

// Endpoint is a row of the endpoints table: a pod of this node.
type Endpoint struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Labels    Labels `json:"labels"`
	Identity  Number `json:"identity"`
	// Address is the pod's primary IP, which is IPv4 if the node has an IPv4
	// pod CIDR. Address6 is the IPv6 address of a dual-stack pod.
	Address  netip.Addr    `json:"address"`
	Address6 netip.Addr    `json:"address6,omitzero"`
	State    EndpointState `json:"state"`
	// NetNS is the path of the pod's network namespace.
	NetNS string `json:"netns"`
	// HostLink is the host-side interface of the pod's veth pair, and IfIndex
	// is its index. The MACs are those of the host and pod sides.
	HostLink string    `json:"hostLink"`
	IfIndex  int       `json:"ifindex"`
	HostMAC  string    `json:"hostMAC"`
	MAC      string    `json:"mac"`
	MTU      int       `json:"mtu"`
	Created  time.Time `json:"created"`
	// Sandbox is the container runtime's sandbox ID, and UID is the Kubernetes
	// pod UID. Both are empty for pods created through the local API.
	Sandbox string `json:"sandbox,omitempty"`
	UID     string `json:"uid,omitempty"`
	// Network is the CNI network of a container that is not a Kubernetes pod.
	Network string `json:"network,omitempty"`
	// Workload is KIND/NAME of the Kubernetes controller that owns the pod, if any.
	Workload string `json:"workload,omitempty"`
	// Interface is the interface name inside the pod. Empty means "eth0".
	Interface string `json:"interface,omitempty"`
	// Chained is true if another CNI plugin created the interface and assigned
	// its IPs, and is responsible for removing them.
	Chained bool `json:"chained,omitempty"`
	// Sidecar is true if a proxy inside the pod must see cluster IPs. Its packets are
	// then translated, instead of its sockets.
	Sidecar bool `json:"sidecar,omitempty"`
	// Claimed is the timestamp of the node's claim to the pod's IPs, as in
	// [Address]. It never changes.
	Claimed uint64 `json:"claimed,omitempty"`
	// Forwarder is a forwarder's number on its node, and 0 for a pod. Forwards are
	// its open ports.
	Forwarder int       `json:"forwarder,omitempty"`
	Forwards  []Forward `json:"forwards,omitempty"`
	// Service is set for a server of the host. The endpoint is a backend of only
	// that Service, whatever its selector, and only in the families of Serves.
	Service string   `json:"service,omitempty"`
	Serves  []Family `json:"serves,omitempty"`
	// Tentative is true while a Found pod is being attached. Its addresses are not published
	// yet, because withdrawing them after a failure would say that the pod is gone.
	Tentative bool `json:"-"`
}

// ID returns "namespace/name".
func (e *Endpoint) ID() string { return e.Namespace + "/" + e.Name }

// foundSandbox is the Sandbox prefix of a pod that was discovered already
// running, whose sandbox ID no container runtime has reported. The pod's UID
// follows.
const foundSandbox = "found-"

// FoundSandbox returns the placeholder Sandbox for a pod that was discovered
// already running.
func FoundSandbox(uid string) string { return foundSandbox + uid }

// Found reports whether the pod was discovered already running, rather than
// added by a container runtime.
func (e *Endpoint) Found() bool { return e.Sandbox == FoundSandbox(e.UID) }

// Addresses returns all addresses of the pod.
func (e *Endpoint) Addresses() []netip.Addr {
	addresses := []netip.Addr{e.Address}
	if e.Address6.IsValid() {
		addresses = append(addresses, e.Address6)
	}
	return addresses
}
