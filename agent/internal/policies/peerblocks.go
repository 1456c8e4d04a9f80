package policies

import (
	"fmt"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/policy"
)

// peerBlockWarnings reports ingress rules that admit a peer's node by its IP, but not that
// node's pods. Those had the node's IP until the clusters were connected. The primary plugin
// sees their own.
func (v view) peerBlockWarnings(p *policy.Policy, primary primaryCNI) []string {
	if !primary.handles(p) {
		return nil
	}

	for _, spec := range p.Specs {
		blocks := ingressBlocks(spec.Rules)
		if len(blocks) == 0 {
			continue
		}
		for node := range withPrefix(v, v.Nodes, "") {
			if node.Cluster == v.cluster {
				continue
			}
			if cidr, found := omittedPodCIDR(blocks, node); found {
				return []string{fmt.Sprintf("it allows the IP of the node %s but not its pod CIDR %s, so a primary "+
					"CNI plugin that enforces it denies that node's pods at host ports and node ports: if they use "+
					"those, allow %s's pod CIDRs too",
					node.NodeName(), cidr, node.Cluster)}
			}
		}
	}
	return nil
}

// ingressBlocks returns the CIDR peers of the rules that allow ingress.
func ingressBlocks(rules []policy.Rule) []policy.Peer {
	var blocks []policy.Peer
	for _, rule := range rules {
		if rule.Action != policy.Allow || rule.Direction != policy.Ingress {
			continue
		}
		for _, peer := range rule.Peers {
			if peer.Block.IsValid() {
				blocks = append(blocks, peer)
			}
		}
	}
	return blocks
}

// omittedPodCIDR returns a pod CIDR of a node that the blocks leave out, if they include the node.
func omittedPodCIDR(blocks []policy.Peer, node *identity.Node) (netip.Prefix, bool) {
	admits := func(a netip.Addr) bool {
		end := policy.End{Kind: policy.World, Address: a}
		return slices.ContainsFunc(blocks, func(block policy.Peer) bool { return block.Matches(&end) })
	}

	// The pods of these nodes reach node IPs without the tunnel.
	if node.Numbered() || node.AddressAliased || !admits(node.Address) {
		return netip.Prefix{}, false
	}
	for _, cidr := range node.Routed() {
		if cidr.Addr().Is4() == node.Address.Is4() && !admits(cidr.Addr()) {
			return cidr, true
		}
	}
	return netip.Prefix{}, false
}
