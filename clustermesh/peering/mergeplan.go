package peering

import (
	"bytes"
	"fmt"
	"slices"
)

// This file has the rules for merging two meshes. It does no I/O.

// needsMerge reports whether a connect has more to do than joining the issuer and
// its peers: the joiner cannot simply replace its gossip keys, or its own peers must
// be introduced too.
func needsMerge(joiner, issuer side, isolated bool) bool {
	if joiner.leads {
		return false
	}
	unknown := func(k knownPeer) bool { return k.introduced && k.info.Name != issuer.info.Name && !issuer.hasPeer(k) }
	return len(meshConflicts(joiner, issuer)) > 0 || (!isolated && slices.ContainsFunc(joiner.peers, unknown))
}

// withoutMeshAdvice replaces the advice to take a mesh apart. Meshes merge, so their keys
// differ only because a change is in progress or came after preflight, which the
// returned code says.
func withoutMeshAdvice(all []string, joiner, issuer side) ([]string, Refusal_Code) {
	rest := except(all, meshConflicts(joiner, issuer))
	if len(rest) == len(all) || joiner.leads {
		return all, Refusal_NO_CODE
	}

	rest = append(rest, fmt.Sprintf("clusters %s and %s do not use the same gossip keys yet: "+
		"one of them is rotating its gossip keys or merging; try again in a minute, with the same token",
		joiner.info.Name, issuer.info.Name))
	return rest, Refusal_KEYS_DIFFER
}

// hasPeer reports whether a side is, or is being, connected with a cluster.
func (s side) hasPeer(k knownPeer) bool {
	own, found := s.peer(k.info.Name)
	return found && !own.replaceable && own.authority == k.authority
}

// circle returns a side's own cluster and the peers that it introduces.
func (s side) circle() []knownPeer {
	all := []knownPeer{{info: s.info, authority: s.authority, state: Connected, introduced: true}}
	for _, k := range s.peers {
		if k.introduced && !k.replaceable {
			all = append(all, k)
		}
	}
	return all
}

// A pair is a connection to make: From is in the joiner's mesh, and To in the issuer's.
type pair struct {
	From string `json:"from"`
	To   string `json:"to"`
}

func (p pair) String() string { return p.From + "–" + p.To }

// mergePlan is what a merge changes besides connecting the joiner and the issuer.
type mergePlan struct {
	ours, theirs mesh
	// follower is the joiner or the issuer, whose mesh switches to the other's keys. It
	// is empty if the meshes have the same keys.
	follower string
	// pairs are in an order that connects each introducer first.
	pairs []pair
}

// planMerge returns the plan, or all obstacles to it. indirect is true if the joiner
// and the issuer are in different networks.
func planMerge(ours, theirs mesh, indirect bool) (plan mergePlan, all []string) {
	plan = mergePlan{ours: ours, theirs: theirs}
	for _, c := range slices.Concat(ours, theirs) {
		all = append(all, except(c.conflicts, all)...)
	}
	for _, a := range ours {
		if b, found := theirs.find(a.name); found && a.authority != b.authority {
			all = append(all, fmt.Sprintf("both meshes have a cluster named %s: "+
				"give one of them another cluster.name, or disconnect it from its mesh", a.name))
		}
	}
	if !bytes.Equal(ours[0].ring, theirs[0].ring) {
		var obstacle string
		plan.follower, obstacle = chooseFollower(ours, theirs)
		if obstacle != "" {
			all = append(all, obstacle)
		}
	}
	if ours[0].side == nil || theirs[0].side == nil { // isolated
		return plan, all
	}
	for i, a := range ours[0].side.circle() {
		for j, b := range theirs[0].side.circle() {
			from := ours.describe(a)
			to := theirs.describe(b)
			if i+j == 0 || a.info.Name == b.info.Name || (from.hasPeer(b) && to.hasPeer(a)) {
				continue
			}
			p := pair{a.info.Name, b.info.Name}
			if !slices.Contains(plan.pairs, pair{p.To, p.From}) { // the meshes may overlap
				plan.pairs = append(plan.pairs, p)
				all = append(all, except(pairConflicts(p, from, to, indirect), all)...)
			}
		}
	}
	return plan, all
}

// chooseFollower chooses the smaller mesh, unless one of its clusters is down: that one
// would return with keys that its peers no longer accept.
func chooseFollower(ours, theirs mesh) (follower, obstacle string) {
	a, oursDown := ours.down()
	b, theirsDown := theirs.down()
	switch {
	case oursDown && theirsDown:
		return "", fmt.Sprintf("one mesh must change its gossip keys, but each has a cluster that does not respond, "+
			"%s (%s) and %s (%s): wait for one of them, or disconnect it from its peers",
			a.name, a.unreachable, b.name, b.unreachable)
	case oursDown, !theirsDown && len(theirs) < len(ours):
		return theirs[0].name, ""
	}
	return ours[0].name, ""
}

// candidate is a cluster that is to be connected.
type candidate struct {
	side
	// described is false if only its introducer's record is known. Its peers are then
	// assumed to be the introducer's circle.
	described bool
}

// describe returns what is known of a cluster in the circle of the mesh's first member.
func (m mesh) describe(k knownPeer) candidate {
	c, _ := m.find(k.info.Name)
	if c.side != nil {
		return candidate{side: *c.side, described: true}
	}
	peers := slices.DeleteFunc(m[0].side.circle(), func(p knownPeer) bool { return p.info.Name == k.info.Name })
	return candidate{info: k.info, authority: k.authority, peers: peers}
}

// pairConflicts returns the conflicts on the path that has the fewest.
func pairConflicts(p pair, from, to candidate, indirect bool) (fewest []string) {
	if !from.described || !to.described {
		return nil
	}

	indirect = indirect || slices.ContainsFunc(slices.Concat(from.peers, to.peers), func(k knownPeer) bool {
		return k.byTransit
	})
	for i, path := range candidatePaths(from.side, to.side, ChooseAuto) {
		from.path = path
		all := except(conflicts(from.side, to.side), meshConflicts(from.side, to.side))
		if indirect {
			// Clusters behind NAT may have the same node IPs, and then stay unconnected.
			all = except(all, nodeConflicts(from.side, to.side))
		}
		if i == 0 || len(all) < len(fewest) {
			fewest = all
		}
	}

	for i, conflict := range fewest {
		fewest[i] = fmt.Sprintf("to connect %s with %s: %s", p.From, p.To, conflict)
	}
	return fewest
}
