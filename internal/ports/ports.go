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
	// Since is the first version that uses it, or empty if the previous release does.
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
	{Number: WireGuard, Protocols: udp, Flag: "wireguard-ports", From: mesh, Purpose: "WireGuard"},
	{Number: WireGuard2, Protocols: udp, Flag: "wireguard-ports", From: mesh,
		Purpose: "WireGuard; key rotation alternates between the two ports"},
	{Number: OtherWireGuard, Protocols: udp, Flag: "wireguard-ports", From: mesh,
		Purpose: "WireGuard's first port **beside Cilium**"},
	{Number: OtherWireGuard2, Protocols: udp, Flag: "wireguard-ports", From: mesh,
		Purpose: "WireGuard's second port **beside Cilium**"},
	{Number: VXLAN, Protocols: udp, Flag: "vxlan-port", From: mesh,
		Purpose: "VXLAN; [host firewalls](#host-firewall) must allow it even with encryption"},
	{Number: OtherVXLAN, Protocols: udp, Flag: "vxlan-port", From: mesh,
		Purpose: "VXLAN, [if the CNI plugin uses the default port](#vxlan-port)"},
	{Number: MeshGossip, Protocols: both, Flag: "mesh-gossip-port", From: mesh,
		Purpose: "Gossip between clusters, in which any node may take part"},
	{Number: Peering, Protocols: tcp, Flag: "peering-port", From: mesh,
		Purpose: "Peering API: connect, status queries and certificate renewal. " +
			"Reading [flows](flows.md) and a cluster's status needs the same port on every node. Within a cluster, it also " +
			"[forwards peers' etcds](operate.md#watches-on-peers), and the CA holder calls agents on it"},
	{Number: EtcdClient, Protocols: tcp, Flag: "etcd-client-port", From: mesh,
		Purpose: "etcd on Kubernetes and joined hosts; " +
			"**elsewhere 2379/tcp**, or your etcd's port. Two nodes normally read a peer's, but any node may"},
	{Number: EtcdPeer, Protocols: tcp, Flag: "etcd-peer-port", From: "etcd's nodes",
		Purpose: "Replication between etcd members on Kubernetes"},
	{Number: Gossip, Protocols: both, Flag: "gossip-port", From: cluster, Purpose: "Gossip within a cluster"},
	{Number: NodeAPI, Protocols: tcp, Flag: "node-api-port", From: cluster,
		Purpose: "The [node API](security.md#node-api), on the controller's " +
			"nodes or, without Kubernetes, in `clustermesh kvstore --node-credentials`"},
	{Number: Holder, Protocols: tcp, Flag: "holder-port", From: cluster,
		Purpose: "The [CA holder](operate.md#the-ca-holder), on the same hosts. " +
			"With per-node credentials, agents forward the peering API to it"},

	{Number: Transit, Protocols: both, Flag: "transit-port", From: "transit peers",
		Purpose: "[Transit](#behind-nat) links"},
	{Number: TransitCluster, Protocols: both, Flag: "transit-cluster-port", From: cluster,
		Purpose: "Traffic to the cluster's transit nodes"},
	{Number: Metrics, Protocols: tcp, Flag: "metrics-port", From: "Prometheus",
		Purpose: "[Metrics](metrics.md) on Kubernetes"},
	{Number: Healthz, Protocols: tcp, Flag: "healthz-port", From: "load balancers",
		Purpose: "[Health checks](services.md) on Kubernetes"},
	{Number: Hubble, Protocols: tcp, Flag: "hubble-port", From: "Hubble's clients",
		Purpose: "[Hubble's API](flows.md#hubble-listeners), if enabled"},
	{Number: XDS, Protocols: tcp, From: "xDS clients",
		Purpose: "The usual port for `xds.listen`, which is off by default"},
	{Number: UIAgent, Protocols: tcp, Flag: "ui-agent-port", From: "the UI's pod",
		Purpose: "The agents' API for the [shared UI](flows.md#shared-ui)"},
	{Number: OIDC, Protocols: tcp, Flag: "oidc-port", From: "clients of the Service `causeway-oidc`",
		Purpose: "[OIDC discovery](workload-identity.md#oidc-discovery) on the controller's nodes, with `--jwt-issuer`"},
	{Number: GlobalDNS, Protocols: both, Flag: "global-dns-port", From: "the Service `causeway-global-dns`",
		Purpose: "[Global DNS](load-balancers.md#global-dns)"},

	{Number: WorkloadAPI, Protocols: tcp, Flag: "workload-api-port", From: "the node's pods",
		Purpose: "[Workload identity](workload-identity.md), except in chained mode"},
	{Number: PolicyProxy, Protocols: both, From: "the node's pods",
		Purpose: "The proxy to which [policies](policy.md) redirect traffic"},
	{Number: EtcdHealth, Protocols: tcp, Flag: "etcd-health-port", From: "loopback",
		Purpose: "The kubelet's probes of etcd"},
	{Number: TransitForward, Protocols: udp, Flag: "transit-forward-port", From: "loopback",
		Purpose: "Forwarding to transit peers"},
	{Number: Echo, Protocols: udp, From: "inside the tunnel",
		Purpose: "Path probes, which BPF programs answer. " +
			"[Native routing](cni.md#native-routing) also probes it between pod CIDRs, over UDP and TCP"},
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
