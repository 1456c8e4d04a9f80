package policies

import (
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/internal/routing"
	"causeway/lb"
	"causeway/policy"
)

// gatewayName, optionally followed by "/CLUSTER", names a cluster's gateway
// proxies. Unlike "ingress", it cannot be a pod's name.
const gatewayName = "reserved:ingress"

// gateway returns a cluster's gateway proxy as a client. Its address is that of
// this node's proxy or, in another cluster, of any node's.
func (v view) gateway(cluster string, ipv6 bool) place {
	p := place{End: policy.End{Kind: policy.Gateway}, name: gatewayName + "/" + cluster, node: identity.NodeName{Cluster: cluster}, identity: identity.Ingress}
	for n := range below(v, v.Nodes, cluster+"/") {
		for _, a := range n.PodSides() {
			if a.Is6() == ipv6 && (n.Local || !p.Address.IsValid()) {
				p.Address = a
			}
		}
	}
	return p
}

// isGatewayPort reports whether a connection to a virtual IP reaches the gateway
// proxy.
func (v view) isGatewayPort(a netip.Addr, protocol string, port uint16) bool {
	serves := func(p routing.Port) bool {
		return p.Protocol == lb.TCP && protocol == string(lb.TCP) && p.Number == port
	}
	for row := range v.Gateways.All(v.read) {
		if g := row.Object; slices.Contains(g.Addresses, a) && !slices.Contains(g.NodeIPs, a) && slices.ContainsFunc(g.Ports, serves) {
			return true
		}
	}
	return false
}
