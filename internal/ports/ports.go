// Package ports declares Causeway's default ports. The table in
// docs/use/ports.md and the ports that Gateways may not use derive from [All].
package ports

import (
	"slices"
	"strings"
)

// The default ports, which [All] describes.
const (
	VXLAN          = 4789
	OtherVXLAN     = 4799
	GlobalDNS      = 7953
	Gossip         = 7956
	MeshGossip     = 7957
	Peering        = 7958
	Hubble         = 7959
	XDS            = 7960
	EtcdClient     = 7961
	EtcdPeer       = 7962
	EtcdHealth     = 7963
	Metrics        = 7964
	PolicyProxy    = 7965 // REDIRECT_PORT in the BPF programs
	NodeAPI        = 7966
	WorkloadAPI    = 7967
	Holder         = 7968
	UIAgent        = 7969
	Transit        = 7970
	TransitCluster = 7971
	TransitForward = 7972
	OIDC           = 7975
	Echo           = 8473 // ECHO_PORT in the BPF programs
	Healthz        = 10256

	WireGuard, WireGuard2           = 51871, 51872
	OtherWireGuard, OtherWireGuard2 = 51881, 51882
)

// A Port describes a default port.
type Port struct {
	Number    uint16
	Protocols string
	// Since is the first version that uses it.
	Since string
	// Flag is the flag of "clustermesh install" that changes it, if any.
	Flag string
	// From names the clients. It and Purpose are Markdown.
	From, Purpose string
}

const (
	tcp, udp, both = "tcp", "udp", "tcp and udp"

	mesh, cluster = "**all clusters' nodes**", "the cluster's nodes"
)

// All lists the ports: first those that every cluster needs.
var All = []Port{
	{WireGuard, udp, "0.1.0", "wireguard-ports", mesh, "WireGuard"},
	{WireGuard2, udp, "0.1.0", "wireguard-ports", mesh, "WireGuard; key rotation alternates between the two ports"},
	{OtherWireGuard, udp, "0.3.0", "wireguard-ports", mesh, "WireGuard's first port **beside Cilium**"},
	{OtherWireGuard2, udp, "0.3.0", "wireguard-ports", mesh, "WireGuard's second port **beside Cilium**"},
	{VXLAN, udp, "0.1.0", "vxlan-port", mesh, "VXLAN; [host firewalls](#host-firewall) must allow it even with encryption"},
	{OtherVXLAN, udp, "0.3.0", "vxlan-port", mesh, "VXLAN, [if the CNI plugin uses the default port](#vxlan-port)"},
	{MeshGossip, both, "0.1.0", "mesh-gossip-port", mesh, "Gossip between clusters, in which any node may take part"},
	{Peering, tcp, "0.1.0", "peering-port", mesh, "Peering API: connect, status queries and certificate renewal. " +
		"Reading [flows](flows.md) needs the same port on every node. Within a cluster, it also " +
		"[forwards peers' etcds](operate.md#watches-on-peers), and the CA holder calls agents on it"},
	{EtcdClient, tcp, "0.1.0", "etcd-client-port", mesh, "etcd on Kubernetes and joined hosts; " +
		"**elsewhere 2379/tcp**, or your etcd's port. Two nodes normally read a peer's, but any node may"},
	{EtcdPeer, tcp, "0.1.0", "etcd-peer-port", "etcd's nodes", "Replication between etcd members on Kubernetes"},
	{Gossip, both, "0.1.0", "gossip-port", cluster, "Gossip within a cluster"},
	{NodeAPI, tcp, "0.3.0", "node-api-port", cluster, "The [node API](security.md#node-api), on the controller's " +
		"nodes or, without Kubernetes, in `clustermesh kvstore --node-credentials`"},
	{Holder, tcp, "0.3.0", "holder-port", cluster, "The [CA holder](join.md#the-ca-holder), on the same hosts. " +
		"With per-node credentials, agents forward the peering API to it"},

	{Transit, both, "0.3.0", "transit-port", "transit peers", "[Transit](#behind-nat) links"},
	{TransitCluster, both, "0.3.0", "transit-cluster-port", cluster, "Traffic to the cluster's transit nodes"},
	{Metrics, tcp, "0.2.0", "metrics-port", "Prometheus", "[Metrics](metrics.md) on Kubernetes"},
	{Healthz, tcp, "0.2.0", "healthz-port", "load balancers", "[Health checks](services.md) on Kubernetes"},
	{Hubble, tcp, "0.3.0", "hubble-port", "Hubble's clients", "[Hubble's API](hubble.md#access), if enabled"},
	{XDS, tcp, "0.1.0", "", "xDS clients", "The usual port for `xds.listen`, which is off by default"},
	{UIAgent, tcp, "0.4.0", "ui-agent-port", "the UI's pod", "The agents' API for the [shared UI](shared-ui.md)"},
	{OIDC, tcp, "0.4.0", "oidc-port", "clients of the Service `causeway-oidc`",
		"[OIDC discovery](workload-jwt.md#oidc-discovery) on the controller's nodes, with `--jwt-issuer`"},
	{GlobalDNS, both, "0.4.0", "global-dns-port", "the Service `causeway-global-dns`", "[Global DNS](global-dns.md)"},

	{WorkloadAPI, tcp, "0.3.0", "workload-api-port", "the node's pods",
		"[Workload identity](workload-identity.md), except in chained mode"},
	{PolicyProxy, both, "0.2.0", "", "the node's pods", "The proxy to which [policies](policy.md) redirect traffic"},
	{EtcdHealth, tcp, "0.1.0", "etcd-health-port", "loopback", "The kubelet's probes of etcd"},
	{TransitForward, udp, "0.3.0", "transit-forward-port", "loopback", "Forwarding to transit peers"},
	{Echo, udp, "0.1.0", "", "inside the tunnel", "Path probes, which BPF programs answer. " +
		"[Native routing](native-routing.md) also probes it between pod CIDRs, over UDP and TCP"},
}

// Lookup returns the description of a default port, or the zero Port.
func Lookup(number uint16) Port {
	if i := slices.IndexFunc(All, func(p Port) bool { return p.Number == number }); i >= 0 {
		return All[i]
	}
	return Port{}
}

// UDP reports whether the port is used for UDP.
func (p Port) UDP() bool { return strings.Contains(p.Protocols, udp) }

// Reserved reports whether a Gateway on a node's address must leave a port to
// Causeway. A TCP port is reserved for UDP too.
func Reserved(number uint16, isTCP bool) bool {
	switch p := Lookup(number); p.Number {
	case 0, GlobalDNS, UIAgent, OIDC, Healthz: // These are optional, and existing Gateways may use them.
		return false
	default:
		return !isTCP || p.Protocols != udp
	}
}
