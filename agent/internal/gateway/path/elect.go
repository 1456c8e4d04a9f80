package path

import (
	"net/netip"
	"slices"

	"causeway/clustermesh/gossip"
	"causeway/identity"
)

// member is a node of this cluster that can announce addresses.
type member struct {
	name     identity.NodeName
	subnets  []netip.Prefix
	state    identity.LivenessState
	draining bool
}

// claim is an address that needs an announcer.
type claim struct {
	address netip.Addr
	// only, if not nil, holds the nodes that have a ready backend.
	only map[string]bool
	// previous is the last announcer, and known is false if this agent has
	// just started and has no history.
	previous string
	known    bool
}

// elect returns the node that announces an address, or "" if none can. rivals
// counts the live nodes that would announce it if they saw no others. Agents with
// the same members choose the same node.
func elect(c claim, members []member) (announcer string, rivals int) {
	onSubnet := func(m member) bool { return contains(m.subnets, c.address) }
	// An address outside every subnet is routed to the nodes' link.
	anywhere := !slices.ContainsFunc(members, onSubnet)
	var eligible, undrained []identity.NodeName
	for _, m := range members {
		// Without its agent a node keeps responding, but cannot take over.
		live := m.state == identity.NodeAlive ||
			m.state == identity.NodeAgentDown && (!c.known || c.previous == m.name.Node)
		if !live || !anywhere && !onSubnet(m) || c.only != nil && !c.only[m.name.Node] {
			continue
		}
		if eligible = append(eligible, m.name); !m.draining {
			undrained = append(undrained, m.name)
		}
	}
	switch {
	case len(undrained) > 0:
		return gossip.AnnouncerOf(c.address, undrained).Node, len(eligible)
	case len(eligible) > 0: // A drained node is better than none.
		return gossip.AnnouncerOf(c.address, eligible).Node, len(eligible)
	}
	return "", 0
}

func contains(subnets []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(a) })
}
