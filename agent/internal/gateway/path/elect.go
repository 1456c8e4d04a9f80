package path

import (
	"net/netip"
	"slices"

	"causeway/clustermesh/gossip"
	"causeway/identity"
)

// member is a node of this cluster that can announce addresses.
type member struct {
	name      identity.NodeName
	subnets   []netip.Prefix
	state     identity.LivenessState
	draining  bool
	readiness *gossip.Readiness
}

// claim is an address that needs an announcer.
type claim struct {
	address netip.Addr
	// proxied is true if the address needs the gateway proxy.
	proxied bool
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
//
// A node is ready if it has read the cluster's Services, its link on the subnet is up and, for a
// Gateway's TCP ports, its proxy runs. A rebooted node that lacks some peer's state is a last
// resort. An address on no node's subnet is announced on all external interfaces of one node.
// Status reports an address after 5 s without an announcer.
func elect(c claim, members []member) (announcer string, rivals int) {
	all, anywhere := candidates(c, members)
	level := func(m member) gossip.ReadinessLevel { return m.level(c, anywhere) }
	for _, m := range all {
		if level(m) != gossip.NotReady {
			rivals++
		}
	}
	return choose(c, all, level), rivals
}

// favorite returns the node that would announce an address if all were ready.
func favorite(c claim, members []member) string {
	all, _ := candidates(c, members)
	return choose(c, all, assumeReady)
}

func assumeReady(member) gossip.ReadinessLevel { return gossip.ReadyToServe }

// candidates returns the live members that may announce an address. anywhere is
// true if the address is outside every subnet, and so routed to the nodes' link.
func candidates(c claim, members []member) (all []member, anywhere bool) {
	onSubnet := func(m member) bool { return contains(m.subnets, c.address) }
	anywhere = !slices.ContainsFunc(members, onSubnet)
	for _, m := range members {
		// Without its agent a node keeps responding, but cannot take over.
		live := m.state == identity.NodeAlive || (m.state == identity.NodeAgentDown && c.mayBeHeldBy(m))
		if live && (anywhere || onSubnet(m)) && (c.only == nil || c.only[m.name.Node]) {
			all = append(all, m)
		}
	}
	return all, anywhere
}

func (c claim) mayBeHeldBy(m member) bool { return !c.known || c.previous == m.name.Node }

// level returns how well a member can serve an address.
// It is never ReadyToKeep.
func (m member) level(c claim, anywhere bool) gossip.ReadinessLevel {
	r := m.readiness
	if r.Offline || (!anywhere && contains(r.Down, c.address)) {
		return gossip.NotReady
	}
	level := r.Services
	if c.proxied {
		level = r.Gateways
	}
	switch {
	case level != gossip.ReadyToKeep:
		return min(level, gossip.ReadyToServe)
	case c.mayBeHeldBy(m):
		return gossip.ReadyToServe
	}
	return gossip.NotReady
}

// choose hashes an address to one of the members with the highest level. A drained
// member is chosen only if no other is ready.
func choose(c claim, members []member, levelOf func(member) gossip.ReadinessLevel) string {
	var best []identity.NodeName
	var bestRank gossip.ReadinessLevel
	for _, m := range members {
		rank := levelOf(m)
		if rank == gossip.NotReady {
			continue
		}
		if !m.draining {
			rank += gossip.ReadyToServe
		}
		if rank > bestRank {
			best = best[:0]
			bestRank = rank
		}
		if rank == bestRank {
			best = append(best, m.name)
		}
	}
	if len(best) == 0 {
		return ""
	}
	return gossip.AnnouncerOf(c.address, best).Node
}

func contains(subnets []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(a) })
}
