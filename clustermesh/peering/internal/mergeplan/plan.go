// Package mergeplan decides how two meshes become one: which of them changes its gossip
// keys, and which clusters are connected in what order. It does no I/O.
package mergeplan

import (
	"bytes"
	"fmt"
	"slices"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
)

// Needed reports whether a connect has more to do than joining the issuer and
// its peers: the joiner cannot simply replace its gossip keys, or its own peers must
// be introduced too.
func Needed(joiner, issuer preflight.Side, isolated bool) bool {
	if joiner.Leads {
		return false
	}
	unknown := func(k preflight.KnownPeer) bool {
		return k.Introduced && k.Info.Name != issuer.Info.Name && !issuer.HasPeer(k)
	}
	return len(preflight.MeshConflicts(joiner, issuer)) > 0 || (!isolated && slices.ContainsFunc(joiner.Peers, unknown))
}

// WithoutMeshAdvice replaces the advice to take a mesh apart. Meshes merge, so their keys
// differ only because a change is in progress or came after preflight, which the
// returned code says.
func WithoutMeshAdvice(all []string, joiner, issuer preflight.Side) ([]string, rpc.Refusal_Code) {
	rest := hostport.Except(all, preflight.MeshConflicts(joiner, issuer))
	if len(rest) == len(all) || joiner.Leads {
		return all, rpc.Refusal_NO_CODE
	}

	rest = append(rest, fmt.Sprintf("clusters %s and %s do not use the same gossip keys yet: "+
		"one of them is rotating its gossip keys or merging; try again in a minute, with the same token",
		joiner.Info.Name, issuer.Info.Name))
	return rest, rpc.Refusal_KEYS_DIFFER
}

// A Pair is a connection to make: From is in the joiner's mesh, and To in the issuer's.
type Pair struct {
	From string `json:"from"`
	To   string `json:"to"`
}

func (p Pair) String() string { return p.From + "–" + p.To }

// Plan is what a merge changes besides connecting the joiner and the issuer.
type Plan struct {
	Ours, Theirs Mesh
	// Follower is the joiner or the issuer, whose mesh switches to the other's keys. It
	// is empty if the meshes have the same keys.
	Follower string
	// Pairs are in an order that connects each introducer first.
	Pairs []Pair
}

// New returns the plan, or all obstacles to it. indirect is true if the joiner
// and the issuer are in different networks.
func New(ours, theirs Mesh, indirect bool) (plan Plan, all []string) {
	plan = Plan{Ours: ours, Theirs: theirs}
	for _, c := range slices.Concat(ours, theirs) {
		all = append(all, hostport.Except(c.Conflicts, all)...)
	}
	for _, a := range ours {
		if b, found := theirs.Find(a.Name); found && a.authority != b.authority {
			all = append(all, fmt.Sprintf("both meshes have a cluster named %s: "+
				"give one of them another cluster.name, or disconnect it from its mesh", a.Name))
		}
	}
	if !bytes.Equal(ours[0].Ring, theirs[0].Ring) {
		var obstacle string
		plan.Follower, obstacle = chooseFollower(ours, theirs)
		if obstacle != "" {
			all = append(all, obstacle)
		}
	}
	if ours[0].Side == nil || theirs[0].Side == nil { // isolated
		return plan, all
	}
	for i, a := range ours[0].Side.Circle() {
		for j, b := range theirs[0].Side.Circle() {
			from := ours.describe(a)
			to := theirs.describe(b)
			if i+j == 0 || a.Info.Name == b.Info.Name || (from.HasPeer(b) && to.HasPeer(a)) {
				continue
			}
			p := Pair{a.Info.Name, b.Info.Name}
			if !slices.Contains(plan.Pairs, Pair{p.To, p.From}) { // the meshes may overlap
				plan.Pairs = append(plan.Pairs, p)
				all = append(all, hostport.Except(pairConflicts(p, from, to, indirect), all)...)
			}
		}
	}
	return plan, all
}

// chooseFollower chooses the smaller mesh, unless one of its clusters is down: that one
// would return with keys that its peers no longer accept.
// In a tie, it is the joiner's.
func chooseFollower(ours, theirs Mesh) (follower, obstacle string) {
	a, oursDown := ours.Down()
	b, theirsDown := theirs.Down()
	switch {
	case oursDown && theirsDown:
		return "", fmt.Sprintf("one mesh must change its gossip keys, but each has a cluster that does not respond, "+
			"%s (%s) and %s (%s): wait for one of them, or disconnect it from its peers",
			a.Name, a.Unreachable, b.Name, b.Unreachable)
	case oursDown, !theirsDown && len(theirs) < len(ours):
		return theirs[0].Name, ""
	}
	return ours[0].Name, ""
}

// candidate is a cluster that is to be connected.
type candidate struct {
	preflight.Side
	// described is false if only its introducer's record is known. Its peers are then
	// assumed to be the introducer's circle.
	described bool
}

// describe returns what is known of a cluster in the circle of the mesh's first member.
func (m Mesh) describe(k preflight.KnownPeer) candidate {
	c, _ := m.Find(k.Info.Name)
	if c.Side != nil {
		return candidate{Side: *c.Side, described: true}
	}
	peers := slices.DeleteFunc(m[0].Side.Circle(), func(p preflight.KnownPeer) bool { return p.Info.Name == k.Info.Name })
	return candidate{Info: k.Info, Authority: k.Authority, Peers: peers}
}

// pairConflicts returns the conflicts on the path that has the fewest.
func pairConflicts(p Pair, from, to candidate, indirect bool) (fewest []string) {
	if !from.described || !to.described {
		return nil
	}

	indirect = indirect || slices.ContainsFunc(slices.Concat(from.Peers, to.Peers), func(k preflight.KnownPeer) bool {
		return k.ByTransit
	})
	for i, path := range preflight.CandidatePaths(from.Side, to.Side, records.ChooseAuto) {
		from.Path = path
		all := hostport.Except(preflight.Conflicts(from.Side, to.Side), preflight.MeshConflicts(from.Side, to.Side))
		if indirect {
			// Clusters behind NAT may have the same node IPs, and then stay unconnected.
			all = hostport.Except(all, preflight.NodeConflicts(from.Side, to.Side))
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
