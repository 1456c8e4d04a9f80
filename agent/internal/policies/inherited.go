package policies

import (
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/policy"
)

// An agent that cannot read a cluster's etcd inherits that cluster's identities and
// pod CIDRs in the kernel, without their rows. Unchanged rules must treat them as
// before, and new deny rules must fail closed.

// markUnchecked makes the identities without labels match every deny rule with a
// selector that is new to the kernel. It marks the selectors of allow rules too,
// because a deny rule may use one later. Writing an identity clears its marks.
func (k *kernelSync) markUnchecked(v view, peers map[policy.ID]policy.Peer, before *policy.Index) error {
	checked := before.Has
	if before == nil {
		inUse := k.maps.PeersInUse()
		checked = func(id policy.ID) bool { return inUse[id] }
	}
	var marks []policy.ID
	for id, peer := range peers {
		if peer.Kind == policy.Pod && !checked(id) {
			marks = append(marks, peer.Unchecked())
		}
	}
	if len(marks) == 0 {
		return nil
	}
	local := map[identity.Number]bool{}
	for ep := range withPrefix(v, v.Endpoints, "") {
		local[ep.Identity] = true
	}
	return k.maps.AddPeers(marks, func(n identity.Number) bool {
		_, listed := get(v, v.Identities, identity.Identity{Number: n})
		return !listed && !local[n] && !n.Reserved()
	})
}

// wantedPodCIDRs returns the pod CIDRs of all known nodes, and the inherited ones
// that none of those has replaced.
func (k *kernelSync) wantedPodCIDRs(v view) []netip.Prefix {
	listed := v.podCIDRs()
	k.inheritedCIDRs = slices.DeleteFunc(k.inheritedCIDRs, func(cidr netip.Prefix) bool {
		return slices.ContainsFunc(listed, cidr.Overlaps)
	})
	return append(listed, k.inheritedCIDRs...)
}

// pruneInheritedCIDRs waits for all clusters, because the kernel does not record
// whose a CIDR is.
func (k *kernelSync) pruneInheritedCIDRs() {
	if len(k.inheritedCIDRs) == 0 {
		return
	}
	for id := 1; id < 256; id++ {
		if !k.cfg.Mesh.IsSynced(identity.ClusterID(id)) {
			return
		}
	}
	k.inheritedCIDRs = nil
	k.updatePodCIDRs(k.cfg.view()) // An older snapshot may lack the last cluster's nodes.
}
