package install

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"causeway/clustermesh/peering"
	"causeway/internal/trust/nodeapi"
	"causeway/tunnel/transit"
)

// Ports is "ports" in the chart's values. Zero selects the default, and is not
// stored. The VXLAN, metrics, Hubble and UI ports have options of their own.
type Ports struct {
	// WireGuard holds two UDP ports, between which key rotation alternates.
	WireGuard []uint16 `json:"wireguard,omitempty"`
	Gossip    uint16   `json:"gossip,omitempty"`
	// MeshGossip must be the same in all clusters of a mesh.
	MeshGossip  uint16 `json:"meshGossip,omitempty"`
	Peering     uint16 `json:"peering,omitempty"`
	EtcdClient  uint16 `json:"etcdClient,omitempty"`
	EtcdPeer    uint16 `json:"etcdPeer,omitempty"`
	EtcdHealth  uint16 `json:"etcdHealth,omitempty"`
	NodeAPI     uint16 `json:"nodeAPI,omitempty"`
	Holder      uint16 `json:"holder,omitempty"`
	WorkloadAPI uint16 `json:"workloadAPI,omitempty"`
	// Transit is exposed to peers, TransitCluster serves the cluster's own nodes,
	// and TransitForward is on loopback.
	Transit        uint16 `json:"transit,omitempty"`
	TransitCluster uint16 `json:"transitCluster,omitempty"`
	TransitForward uint16 `json:"transitForward,omitempty"`
	// Healthz answers load balancers' health checks in cni mode.
	Healthz uint16 `json:"healthz,omitempty"`
}

// A PortOption describes one of the single ports in [Ports].
type PortOption struct {
	// Value is its name below "ports" in the chart, and Flag that of its flag.
	Value, Flag string
	Purpose     string
	Default     uint16
	Port        *uint16
	udp         bool // in addition to TCP
}

// Options describes p's ports, except for WireGuard's, and points to them.
func (p *Ports) Options() []PortOption {
	return []PortOption{
		{"gossip", "gossip-port", "gossip within the cluster", 7956, &p.Gossip, true},
		{"meshGossip", "mesh-gossip-port", "gossip between clusters, the same mesh-wide", 7957, &p.MeshGossip, true},
		{"peering", "peering-port", "the peering API", peering.DefaultPort, &p.Peering, false},
		{"etcdClient", "etcd-client-port", "etcd's clients", StoreClientPort, &p.EtcdClient, false},
		{"etcdPeer", "etcd-peer-port", "etcd's members; it cannot be changed later", StorePeerPort, &p.EtcdPeer, false},
		{"etcdHealth", "etcd-health-port", "etcd's probes, on loopback", StoreHealthPort, &p.EtcdHealth, false},
		{"nodeAPI", "node-api-port", "the controller's node API", nodeapi.Port, &p.NodeAPI, false},
		{"holder", "holder-port", "the controller's peering service, within the cluster", 7968, &p.Holder, false},
		{"workloadAPI", "workload-api-port", "the SPIFFE Workload API", 7967, &p.WorkloadAPI, false},
		{"transit", "transit-port", "transit links from peers", transit.DefaultPort, &p.Transit, true},
		{
			"transitCluster", "transit-cluster-port", "transit within the cluster", transit.DefaultClusterPort,
			&p.TransitCluster, true,
		},
		{
			"transitForward", "transit-forward-port", "transit on loopback", transit.DefaultForwardPort,
			&p.TransitForward, true,
		},
		{"healthz", "healthz-port", "load balancers' health checks, in cni mode", 10256, &p.Healthz, false},
	}
}

// WithDefaults returns the ports that are in effect.
func (p Ports) WithDefaults() Ports {
	if len(p.WireGuard) == 0 {
		p.WireGuard = []uint16{51871, 51872}
	}
	for _, o := range p.Options() {
		setDefault(o.Port, o.Default)
	}
	return p
}

// proxyPort is where policies redirect connections. The BPF programs fix it.
const proxyPort = 7965

// A listener is a port that an installation uses on nodes.
type listener struct {
	flag string
	port int
	udp  bool
}

func (o *Options) listeners() []listener {
	ports, metrics := o.Ports.WithDefaults(), uint16(DefaultMetricsPort)
	if o.MetricsPort != nil {
		metrics = *o.MetricsPort
	}
	all := []listener{
		{"--vxlan-port", int(cmp.Or(o.VXLANPort, DefaultVXLANPort)), true}, {"--metrics-port", int(metrics), false},
		{"--hubble-port", o.Hubble.port(), false}, {"--hubble-loopback-port", o.Hubble.LoopbackPort, false},
		{"--ui-agent-port", o.UI.agentPort(), false}, {"--oidc-port", o.WorkloadIdentity.JWT.port(), false},
		{"--bundle-endpoint-port", int(o.WorkloadIdentity.BundleEndpointPort), false},
		{"--global-dns-port", o.GlobalDNS.port(), true},
	}
	for _, port := range ports.WireGuard {
		all = append(all, listener{"--wireguard-ports", int(port), true})
	}
	for _, p := range ports.Options() {
		all = append(all, listener{"--" + p.Flag, int(*p.Port), p.udp})
	}
	return slices.DeleteFunc(all, func(l listener) bool { return l.port == 0 })
}

func (o *Options) checkListeners() error {
	if w := o.Ports.WireGuard; len(w) > 0 && (len(w) != 2 || w[0] == w[1] || slices.Contains(w, 0)) {
		return errors.New("--wireguard-ports: want two different ports, such as 51881,51882")
	}
	users := map[int]string{proxyPort: "the policy proxy"}
	for _, l := range slices.Backward(o.listeners()) {
		if other, taken := users[l.port]; taken {
			return fmt.Errorf("%s %d is already in use for %s: choose another port", l.flag, l.port, other)
		}
		users[l.port] = l.flag
	}
	return nil
}

// checkMTU has the agent's limits, which leave IPv6 pods 1280 bytes.
func (o *Options) checkMTU() error {
	least := uint16(1280)
	if slices.ContainsFunc(slices.Concat(o.PodCIDRs, o.ServiceCIDRs), func(p netip.Prefix) bool { return p.Addr().Is6() }) {
		least = 1440
	}
	if o.MTU != 0 && o.MTU < least {
		return fmt.Errorf("--mtu %d is too small: want at least %d", o.MTU, least)
	}
	return nil
}
