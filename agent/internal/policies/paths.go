package policies

import (
	"slices"

	"causeway/identity"
	"causeway/policy"
)

// A peer behind NAT reaches a node from addresses outside the mesh. The host
// firewall exempts the two kinds of ports that are designed for untrusted networks.

// anyAddress returns a rule for ports of one protocol, with any peer.
func anyAddress(name string, d policy.Direction, protocol policy.Protocol, numbers ...uint16) policy.Rule {
	rule := policy.Rule{Name: name, Direction: d, Peers: []policy.Peer{{Any: true}}}
	for _, n := range numbers {
		rule.Ports = append(rule.Ports, policy.Port{Protocol: protocol, First: n, Last: n})
	}
	return rule
}

// allowTransit exempts the exposed transit port, if there is one.
func allowTransit(exemptions *policy.Policy, port uint16) {
	if port == 0 {
		return
	}
	spec := &exemptions.Specs[0]
	spec.Rules = append(spec.Rules, anyAddress("rule transit", policy.Ingress, policy.TCP, port),
		anyAddress("rule transit", policy.Ingress, policy.UDP, port))
}

// withPublicPeers adds WireGuard's ports to the exemptions if a peer is on the
// public path.
func withPublicPeers(v view, exemptions *policy.Policy, ports []uint16) *policy.Policy {
	for peer := range withPrefix(v, v.Peers, "") {
		if peer.Path != identity.PathPublic || len(ports) == 0 {
			continue
		}
		more := *exemptions
		spec := exemptions.Specs[0]
		spec.Rules = append(slices.Clip(spec.Rules),
			anyAddress("rule WireGuard", policy.Ingress, policy.UDP, ports...),
			anyAddress("rule WireGuard", policy.Egress, policy.UDP, ports...))
		more.Specs = []policy.Spec{spec}
		return &more
	}
	return exemptions
}
