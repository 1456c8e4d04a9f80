package options

import (
	"cmp"
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
	"causeway/internal/ports"
)

// Ports has the ports on the nodes. Zero selects the default, and is not stored.
type Ports struct {
	// --wireguard-ports: two UDP `PORTS` for WireGuard (default: ${ports.WireGuard},${ports.WireGuard2})
	// +agent: encryption.ports
	// +schema: twoPorts
	WireGuard []uint16 `json:"wireguard,omitempty"`

	// --gossip-port: `PORT` for gossip within the cluster
	// +default: ports.Gossip
	// +omitDefault
	// +agent: gossip.port
	Gossip uint16 `json:"gossip,omitempty"`

	// --mesh-gossip-port: `PORT` for gossip between clusters, the same mesh-wide
	// +default: ports.MeshGossip
	// +omitDefault
	// +agent: gossip.meshPort
	MeshGossip uint16 `json:"meshGossip,omitempty"`

	// --peering-port: `PORT` for the peering API
	// +default: ports.Peering
	// +omitDefault
	// +agent: peering.port
	Peering uint16 `json:"peering,omitempty"`

	// --etcd-client-port: `PORT` for etcd's clients
	// +default: ports.EtcdClient
	// +omitDefault
	EtcdClient uint16 `json:"etcdClient,omitempty"`

	// --etcd-peer-port: `PORT` for etcd's members; it cannot be changed later
	// +default: ports.EtcdPeer
	// +omitDefault
	// +agent: controlPorts.etcdPeer
	// +fixed: etcd has stored its members' URLs
	EtcdPeer uint16 `json:"etcdPeer,omitempty"`

	// --etcd-health-port: `PORT` for etcd's probes, on loopback
	// +default: ports.EtcdHealth
	// +omitDefault
	EtcdHealth uint16 `json:"etcdHealth,omitempty"`

	// --node-api-port: `PORT` for the controller's node API
	// +default: ports.NodeAPI
	// +omitDefault
	// +agent: controlPorts.nodeAPI
	NodeAPI uint16 `json:"nodeAPI,omitempty"`

	// --holder-port: `PORT` for the controller's peering service, within the cluster
	// +default: ports.Holder
	// +omitDefault
	// +agent: controlPorts.holder
	Holder uint16 `json:"holder,omitempty"`

	// --workload-api-port: `PORT` for the SPIFFE Workload API
	// +default: ports.WorkloadAPI
	// +omitDefault
	// +agent: workloadIdentity.port
	// +after: workloadIdentity.csiDriver
	WorkloadAPI uint16 `json:"workloadAPI,omitempty"`

	// --transit-port: `PORT` for transit links from peers
	// +default: ports.Transit
	// +omitDefault
	// +agent: transit.port
	// +after: transit.hub
	Transit uint16 `json:"transit,omitempty"`

	// --transit-cluster-port: `PORT` for transit within the cluster
	// +default: ports.TransitCluster
	// +omitDefault
	// +agent: transit.clusterPort
	// +after: ports.transit
	TransitCluster uint16 `json:"transitCluster,omitempty"`

	// --transit-forward-port: `PORT` for transit on loopback
	// +default: ports.TransitForward
	// +omitDefault
	// +agent: transit.forwardPort
	// +after: ports.transitCluster
	TransitForward uint16 `json:"transitForward,omitempty"`

	// --healthz-port: `PORT` for load balancers' health checks, in cni mode
	// +default: ports.Healthz
	// +omitDefault
	// +agent: kubernetes.healthz
	// +agentPrefix: :
	Healthz uint16 `json:"healthz,omitempty"`
}

// A PortOption describes one of the single ports in [Ports].
type PortOption struct {
	// Value is its name below "ports" in the chart, and Flag that of its flag.
	Value, Flag string
	Default     uint16
	Port        *uint16
	udp         bool // in addition to TCP
}

// Options describes p's ports, except for WireGuard's, and points to them.
func (p *Ports) Options() (all []PortOption) {
	for _, field := range reflect.VisibleFields(reflect.TypeFor[Ports]()) {
		name := installopt.JSONName(field)
		if port, ok := installopt.FieldAt(p, name).Addr().Interface().(*uint16); ok {
			o := installopt.ByValue("ports." + name)
			number := uint16(o.Default.(int))
			all = append(all, PortOption{name, o.Flag, number, port, ports.Lookup(number).UDP()})
		}
	}
	return all
}

// WithDefaults returns the ports that are in effect.
func (p Ports) WithDefaults() Ports {
	if len(p.WireGuard) == 0 {
		p.WireGuard = []uint16{ports.WireGuard, ports.WireGuard2}
	}
	for _, o := range p.Options() {
		SetDefault(o.Port, o.Default)
	}
	return p
}

// A Listener is a port that an installation uses on nodes.
type Listener struct {
	// Flag names its option, without dashes.
	Flag string
	Port int
	UDP  bool
}

func (o *Options) Listeners() []Listener {
	chosen := o.Ports.WithDefaults()
	metrics := uint16(ports.Metrics)
	if o.Metrics.Port != nil {
		metrics = *o.Metrics.Port
	}
	all := []Listener{
		{"vxlan-port", int(cmp.Or(o.VXLANPort, ports.VXLAN)), true}, {"metrics-port", int(metrics), false},
		{"hubble-port", o.Hubble.port(), false}, {"hubble-loopback-port", o.Hubble.LoopbackPort, false},
		{"ui-agent-port", o.UI.agentPort(), false}, {"oidc-port", o.WorkloadIdentity.JWT.port(), false},
		{"bundle-endpoint-port", int(o.WorkloadIdentity.BundleEndpointPort), false},
		{"global-dns-port", o.GlobalDNS.port(), true},
	}
	for _, port := range chosen.WireGuard {
		all = append(all, Listener{"wireguard-ports", int(port), true})
	}
	for _, p := range chosen.Options() {
		all = append(all, Listener{p.Flag, int(*p.Port), p.udp})
	}
	return slices.DeleteFunc(all, func(l Listener) bool { return l.Port == 0 })
}

func (o *Options) checkListeners() error {
	if w := o.Ports.WireGuard; len(w) > 0 && (len(w) != 2 || w[0] == w[1] || slices.Contains(w, 0)) {
		return fmt.Errorf("%s: want two different ports, such as 51881,51882", helmvalues.Name("wireguard-ports"))
	}
	users := map[int]string{ports.PolicyProxy: "the policy proxy"}
	for _, l := range slices.Backward(o.Listeners()) {
		if other, taken := users[l.Port]; taken {
			return fmt.Errorf("%s is already in use for %s: choose another port", helmvalues.Setting(l.Flag, l.Port), other)
		}
		users[l.Port] = helmvalues.Name(l.Flag).String()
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
		return fmt.Errorf("%s is too small: want at least %d", helmvalues.Setting("mtu", o.MTU), least)
	}
	return nil
}
