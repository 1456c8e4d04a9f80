package nodecidrs

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/internal/iprange"
)

const (
	// headStart lets kube-controller-manager go first, and so reveal that it allocates.
	headStart = 3 * time.Second
	// reserveFor is how long a deleted Node's CIDRs are kept for its name. Peers
	// remember a missing node for up to 15 minutes.
	reserveFor = 20 * time.Minute
	// reserveAtLeast applies if the pools are full. By then, Kubernetes has deleted
	// the Node's pods and endpoints.
	reserveAtLeast = 2 * time.Minute
)

// Reasons of Events.
const (
	reasonUnavailable = "CIDRNotAvailable"
	reasonFailed      = "CIDRAssignmentFailed"
	reasonInvalid     = "CIDRInvalid"
)

// A claim reserves CIDRs for a node's name.
type claim struct {
	Node  string         `json:"node"`
	CIDRs []netip.Prefix `json:"cidrs"`
	// Released is since when no such Node has or awaits them.
	Released time.Time `json:"released,omitzero"`
}

type obstacle struct {
	node            Node
	reason, message string
}

// A plan is the outcome of one pass.
type plan struct {
	claims []claim
	// assign has the nodes to patch once the claims are stored, with their new CIDRs.
	assign   []Node
	problems []obstacle
	// early is set if a node is within its headStart.
	early bool
}

// CheckRoom fails unless the pools have room for all nodes that lack CIDRs.
func (p Pools) CheckRoom(nodes []Node) error {
	var claims []claim
	for _, n := range nodes {
		claims = append(claims, claim{CIDRs: n.CIDRs})
	}
	for _, n := range nodes {
		if !n.waits() {
			continue
		}
		cidrs, err := p.pick(taken(claims, time.Time{}))
		if err != nil {
			return fmt.Errorf("%w for node %s", err, n.Name)
		}
		claims = append(claims, claim{CIDRs: cidrs})
	}
	return nil
}

// plan needs a list of all nodes that is newer than the claims.
func (p Pools) plan(claims []claim, nodes []Node, now time.Time) plan {
	nodes = slices.SortedFunc(slices.Values(nodes), func(a, b Node) int {
		return cmp.Or(a.created.Compare(b.created), strings.Compare(a.Name, b.Name))
	})
	out := plan{problems: p.invalid(nodes)}
	var promised map[string][]netip.Prefix
	out.claims, promised = p.updateClaims(claims, nodes, now)
	rival := slices.IndexFunc(nodes, Node.ByKubernetes)
	for _, n := range nodes {
		var err error
		switch {
		case !n.waits():
			continue
		case now.Sub(n.created).Abs() < headStart:
			out.early = true
			continue
		case rival >= 0:
			err = fmt.Errorf("the controller allocates none, because %s has allocated that of node %s: check its log",
				nodes[rival].Allocator, nodes[rival].Name)
		case promised[n.Name] != nil:
			n.CIDRs = promised[n.Name]
		default:
			n.CIDRs, err = out.claim(p, n.Name, now)
		}
		if err != nil {
			out.problems = append(out.problems, unassigned(n, reasonUnavailable, err))
		} else {
			out.assign = append(out.assign, n)
		}
	}
	slices.SortStableFunc(out.claims, func(a, b claim) int { return strings.Compare(a.Node, b.Node) })
	return out
}

func unassigned(n Node, reason string, why error) obstacle {
	return obstacle{n, reason, fmt.Sprintf("node %s has no pod CIDR, so its pods cannot start: %v", n.Name, why)}
}

// updateClaims makes the claims follow the nodes. It also returns the CIDRs that
// waiting nodes have claimed already.
func (p Pools) updateClaims(old []claim, nodes []Node, now time.Time) ([]claim, map[string][]netip.Prefix) {
	var claims []claim
	byName := map[string]Node{}
	promised := map[string][]netip.Prefix{}
	for _, n := range nodes {
		byName[n.Name] = n
		if len(n.CIDRs) > 0 {
			claims = append(claims, claim{Node: n.Name, CIDRs: n.CIDRs})
		}
	}
	for _, c := range old {
		switch n, exists := byName[c.Node]; {
		case slices.Equal(n.CIDRs, c.CIDRs):
			continue
		case exists && n.waits() && promised[c.Node] == nil && p.couldPick(c.CIDRs) &&
			!overlap(c.CIDRs, taken(claims, now)):
			promised[c.Node] = c.CIDRs
			c.Released = time.Time{}
		case c.Released.IsZero():
			c.Released = now.UTC().Truncate(time.Second)
		case now.Sub(c.Released) >= reserveFor:
			continue
		}
		claims = append(claims, c)
	}
	return claims, promised
}

// taken returns the CIDRs that are in use, or were released after a time.
func taken(claims []claim, after time.Time) (cidrs []netip.Prefix) {
	for _, c := range claims {
		if c.Released.IsZero() || c.Released.After(after) {
			cidrs = append(cidrs, c.CIDRs...)
		}
	}
	return cidrs
}

// claim reserves free CIDRs for a node.
func (out *plan) claim(p Pools, node string, now time.Time) ([]netip.Prefix, error) {
	for _, age := range []time.Duration{reserveFor, reserveAtLeast} {
		if cidrs, err := p.pick(taken(out.claims, now.Add(-age))); err == nil {
			out.claims = slices.DeleteFunc(out.claims, func(c claim) bool { return overlap(c.CIDRs, cidrs) })
			out.claims = append(out.claims, claim{Node: node, CIDRs: cidrs})
			return cidrs, nil
		}
	}
	if _, err := p.pick(taken(out.claims, now.Add(reserveFor))); err != nil {
		return nil, fmt.Errorf("%w: add a CIDR to --pod-cidr (podCIDRs in Helm), or delete unused Nodes", err)
	}
	return nil, fmt.Errorf("the pod CIDRs are full, but that of a deleted Node becomes free within %.0f minutes",
		reserveAtLeast.Minutes())
}

// invalid finds CIDRs that were set by others, and that no agent can use.
func (p Pools) invalid(nodes []Node) (problems []obstacle) {
	type owned struct {
		cidr netip.Prefix
		node Node
	}
	var all []owned
	for _, n := range nodes {
		for _, cidr := range n.CIDRs {
			if !n.unsupported {
				all = append(all, owned{cidr, n})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b owned) int { return a.cidr.Compare(b.cidr) })
	var last owned
	for _, o := range all {
		var what string
		switch {
		case !iprange.AnyContains(p.CIDRs, o.cidr):
			what = fmt.Sprintf("is outside the cluster's %v", p.CIDRs)
		case last.cidr.Overlaps(o.cidr):
			what = fmt.Sprintf("overlaps %s of node %s", last.cidr, last.node.Name)
		default:
			last = o
			continue
		}
		problems = append(problems, obstacle{o.node, reasonInvalid, fmt.Sprintf(
			"the pod CIDR %s of node %s %s, and cannot be changed: replace the node", o.cidr, o.node.Name, what)})
	}
	return problems
}
