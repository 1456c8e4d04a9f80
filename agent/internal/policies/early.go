package policies

import (
	"slices"

	"causeway/policy"
)

// canSkipPeers reports whether the policies can be applied before the peer clusters
// are listed, so that new pods need not wait for those.
func (e *enforcer) canSkipPeers() bool {
	if !e.cfg.Mesh.Settled(e.cfg.Node.Cluster) {
		return false
	}
	e.catalog.update(e.cfg.view(), e.changed.policies)
	clear(e.changed.policies)
	for _, one := range e.catalog.all {
		if one.parseErr != nil || one.selectsNodes || (one.parsed != nil && !onlyAllowsPods(one.parsed)) {
			return false
		}
	}
	return true
}

// onlyAllowsPods reports whether a policy fails closed while identities are unknown,
// and leaves running pods alone. An unknown identity keeps the previous agent's
// selectors and matches no new one, so it would escape a rule that denies or
// restricts. CIDRs, references and named ports depend on peers' nodes and addresses.
func onlyAllowsPods(p *policy.Policy) bool {
	named := func(port policy.Port) bool { return port.Name != "" }
	other := func(peer policy.Peer) bool {
		return (!peer.Any && peer.Kind != policy.Pod) || peer.Of != nil || peer.Block.IsValid()
	}
	for _, spec := range p.Specs {
		for _, rule := range spec.Rules {
			if rule.Action != policy.Allow || rule.L7 != nil || rule.Authenticated ||
				slices.ContainsFunc(rule.Ports, named) || slices.ContainsFunc(rule.Peers, other) {
				return false
			}
		}
	}
	return true
}
