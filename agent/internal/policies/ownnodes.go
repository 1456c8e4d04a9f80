package policies

import (
	"net/netip"
	"slices"

	"causeway/policy"
)

// A host firewall must not cut a cluster's control plane or its pod network. Peers' nodes
// need neither, so these ports are exempt only between the cluster's own nodes.

// clusterPorts returns the ports of Kubernetes and, in chained mode, of the primary CNI plugin.
func clusterPorts(chained bool) (all []policy.Port) {
	add := func(protocol policy.Protocol, numbers ...uint16) {
		for _, n := range numbers {
			all = append(all, policy.Port{Protocol: protocol, First: n, Last: n})
		}
	}

	const apiServer, etcdClient, etcdPeer = 6443, 2379, 2380
	add(policy.TCP, apiServer, etcdClient, etcdPeer)
	if !chained {
		return all
	}

	const ipInIP, bgp, typha = 4, 179, 5473
	add(policy.TCP, bgp, typha)
	add(policy.UDP, 4789, 8472, 6081, 51820, 51821) // VXLAN, Geneve, WireGuard
	return append(all, policy.Port{Protocol: ipInIP})
}

// ownNodes returns the sorted addresses of this cluster's nodes, given their documents.
func (v view) ownNodes(documents []policy.Document) (all []netip.Addr) {
	for _, d := range documents {
		for _, a := range d.Addresses {
			all = append(all, a.Addr())
		}
	}
	for n := range withPrefix(v, v.Nodes, v.cluster+"/") {
		all = append(all, n.Address, n.OtherAddress)
	}

	all = slices.DeleteFunc(all, func(a netip.Addr) bool { return !a.IsValid() })
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// withOwnNodes adds ports between the nodes with these addresses to the exemptions.
func withOwnNodes(exemptions *policy.Policy, nodes []netip.Addr, ports []policy.Port) *policy.Policy {
	if len(nodes) == 0 {
		return exemptions
	}

	spec := exemptions.Specs[0]
	for _, d := range []policy.Direction{policy.Egress, policy.Ingress} {
		spec.Rules = append(slices.Clip(spec.Rules), policy.Rule{
			Name: "rule own nodes", Direction: d, Peers: []policy.Peer{{Addresses: nodes}}, Ports: ports,
		})
	}

	more := *exemptions
	more.Specs = []policy.Spec{spec}
	return &more
}
