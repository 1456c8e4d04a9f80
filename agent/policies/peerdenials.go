package policies

import (
	"fmt"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/policy"
)

// peerDenialWarnings reports an ingress rule that denies a peer's pods, but not their node's
// IP. They have that IP at host ports and node ports if this cluster masquerades them.
func (v view) peerDenialWarnings(p *policy.Policy) []string {
	if !v.masqueradesPeers {
		return nil
	}

	for node := range withPrefix(v, v.Nodes, "") {
		if node.Cluster == v.cluster {
			continue
		}
		if rule := bypassedDenial(p, node); rule != "" {
			return []string{fmt.Sprintf("%s does not deny %s's pods at host ports and node ports, where they have "+
				"their node's IP: if the selected pods have such ports, deny %[2]s's node IPs too, "+
				"or set --masquerade-peers to false", rule, node.Cluster)}
		}
	}
	return nil
}

// bypassedDenial returns the name of a rule that denies a node's pods only by their own address.
func bypassedDenial(p *policy.Policy, node *identity.Node) string {
	// The pods of these nodes reach node IPs without the tunnel, so the option has no effect.
	if node.Numbered() || node.AddressAliased {
		return ""
	}

	selectsPods := func(peer policy.Peer) bool { return maySelectPodsOf(peer, node) }
	for _, spec := range p.Specs {
		if spec.Nodes != nil { // A host firewall sees the pod's own address.
			continue
		}
		for _, rule := range spec.Rules {
			if deniesIngress(rule) && slices.ContainsFunc(rule.Peers, selectsPods) && !deniesNode(spec, rule.Ports, node) {
				return rule.Name
			}
		}
	}
	return ""
}

func deniesIngress(rule policy.Rule) bool {
	return rule.Action == policy.Deny && rule.Direction == policy.Ingress
}

// deniesNode reports whether a rule denies a node's IP, at the given ports or at all of them.
func deniesNode(spec policy.Spec, ports []policy.Port, node *identity.Node) bool {
	masqueraded := policy.End{Kind: policy.World, Address: node.Address}
	selectsNode := func(peer policy.Peer) bool { return peer.Matches(&masqueraded) }

	return slices.ContainsFunc(spec.Rules, func(rule policy.Rule) bool {
		covers := len(rule.Ports) == 0 || slices.Equal(rule.Ports, ports)
		return deniesIngress(rule) && covers && slices.ContainsFunc(rule.Peers, selectsNode)
	})
}

// maySelectPodsOf ignores all labels but the cluster's, so that the warning does not
// come and go with the pods.
func maySelectPodsOf(peer policy.Peer, node *identity.Node) bool {
	pod := policy.End{Kind: policy.Pod, Cluster: node.Cluster}
	if peer.Block.IsValid() {
		return slices.ContainsFunc(node.Routed(), func(cidr netip.Prefix) bool {
			pod.Address = cidr.Addr()
			return peer.Matches(&pod)
		})
	}

	isOtherLabel := func(r policy.Requirement) bool { return r.Key != policy.ClusterLabel }
	peer.Pods = slices.DeleteFunc(slices.Clone(peer.Pods), isOtherLabel)
	return peer.Matches(&pod)
}
