package policies

import "causeway/policy"

// lifelineSet returns the set that a node gets if its own does not fit in the maps. It has only
// the exemptions, in the directions that the node's policies restrict. A node that was cut
// off altogether would never receive a smaller policy.
func (e *enforcer) lifelineSet(node policy.End) *policy.Set {
	exemptions := e.catalog.exemptions.resolved
	var restricted [2]bool
	for _, p := range policy.Enforced(policy.Selecting(e.state.policies, &node)) {
		for _, spec := range p.Specs {
			if p == exemptions || !spec.About(&node) {
				continue
			}
			for d, isolates := range spec.Isolates {
				restricted[d] = restricted[d] || isolates
			}
			for _, r := range spec.Rules {
				restricted[r.Direction] = true
			}
		}
	}
	if exemptions == nil || restricted == [2]bool{} {
		return nil
	}

	closed := exemptions.Specs[0]
	closed.Rules = nil
	closed.Isolates = restricted
	isolation := &policy.Policy{Ref: exemptions.Ref, Tier: policy.Network, Specs: []policy.Spec{closed}}
	return policy.Compile([]*policy.Policy{exemptions, isolation}, &node, &e.compiler)
}

// putLifelines writes such a set and its CIDRs, before others can fill the maps.
func (k *kernelSync) putLifelines(set *policy.Set) error {
	if err := k.maps.PutSet(set); err != nil || k.sets[set.ID] != nil {
		return err
	}

	// The write of all peers follows, and reports a full map.
	index := policy.NewIndex(set.Peers)
	_ = k.maps.PutRanges(index, func(id policy.ID) bool { return !index.Has(id) })
	k.index = nil
	return nil
}
