package manifest

import (
	"slices"

	"causeway/policy"
)

// nodes returns a spec that selects nodes, without its rules.
func (r *ciliumReader) nodes(at string, s ciliumSpec) policy.Spec {
	switch {
	case r.namespace != "":
		r.reject(at+".nodeSelector", "it is only supported in a CiliumClusterwideNetworkPolicy")
	case given(s.EndpointSelector):
		r.reject(at+".nodeSelector", "it cannot be combined with endpointSelector; give each a spec of its own")
	default:
		// A wider selector could lock the administrator out of all nodes, and so
		// out of the API server at which the policy has to be corrected.
		if nodes, d := r.checkedSelector(at+".nodeSelector", s.NodeSelector); d != unreadable {
			return policy.Spec{Nodes: &policy.Reference{Kind: policy.KindNode, Select: r.withoutSources(at+".nodeSelector", nodes)}}
		}
		r.reject(at, "it is not enforced on any node")
	}
	return policy.Spec{Subject: matchNone()}
}

// checkNodeRule rejects features that need the proxy, or a pod at both ends.
func (r *ciliumReader) checkNodeRule(rules []policy.Rule) {
	const why = "node rules can only match peers and ports"
	for _, rule := range rules {
		if rule.L7 != nil {
			r.reject(rule.Name+".toPorts", "rules and serverNames are for pods; "+why)
		}
		if rule.Authenticated {
			r.reject(rule.Name+".authentication", why)
		}
		if slices.ContainsFunc(rule.Peers, func(p policy.Peer) bool { return p.Name != "" }) {
			r.reject(rule.Name+".toFQDNs", why)
		}
	}
}

// Lifelines returns the rules that override every host firewall, so that a bad
// policy can be reverted. mesh lists the node-to-node ports, and stores etcd's.
func Lifelines(cluster string, mesh, stores []uint16) *policy.Policy {
	ports := func(protocol policy.Protocol, numbers ...uint16) (all []policy.Port) {
		for _, n := range numbers {
			all = append(all, policy.Port{Protocol: protocol, First: n, Last: n})
		}
		return all
	}
	nodes := []policy.Peer{{Kind: policy.RemoteNode}}
	store := ports(policy.TCP, stores...)
	between := slices.Concat(ports(policy.TCP, mesh...), ports(policy.UDP, mesh...), store)
	anyStore := slices.Concat(store, ports(policy.TCP, 2379, 2380)) // A peer's etcd may use these.
	return &policy.Policy{Ref: policy.Ref{Cluster: cluster, Kind: "Causeway's", Name: "lifelines"}, Tier: policy.Admin, Specs: []policy.Spec{{Nodes: &policy.Reference{Kind: policy.KindNode}, Rules: []policy.Rule{
		{Name: "rule mesh", Direction: policy.Ingress, Peers: nodes, Ports: between},
		{Name: "rule mesh", Direction: policy.Egress, Peers: nodes, Ports: between},
		{Name: "rule etcd", Direction: policy.Egress, Peers: anyPeer, Ports: anyStore},
		{Name: "rule kube-apiserver", Direction: policy.Egress, Peers: []policy.Peer{{Of: APIServer}}, Ports: ports(policy.TCP, 443, 6443)},
		{Name: "rule DHCP", Direction: policy.Ingress, Peers: anyPeer, Ports: ports(policy.UDP, 68, 546)},
		{Name: "rule DHCP", Direction: policy.Egress, Peers: anyPeer, Ports: ports(policy.UDP, 67, 547)},
	}}}}
}
