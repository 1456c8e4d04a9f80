package policies

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
	"causeway/internal/version"
	"causeway/internal/wait"
)

// ignoresQuestions06 reports whether a node cannot name the pods behind its address. They remain
// external clients.
func ignoresQuestions06(n *identity.Node) bool {
	return !n.IsSupported() || version.IsPrevious(n.Release)
}

// omitsUnlistedLabels reports whether a peer may have an agent of 0.6.0, whose identities
// have no policy.OmittedLabel.
func (v view) omitsUnlistedLabels(peer string) bool {
	known := false
	for n := range withPrefix(v, v.Nodes, peer+"/") {
		if !n.IsSupported() || version.IsPrevious(n.Release) {
			return true
		}
		known = true
	}
	return !known
}

// unmarkedGrace is how long a proxy of 0.6.0 may finish its requests after its agent is replaced.
const unmarkedGrace = 30 * time.Second

const unmarkedMessage = "the proxies of 0.6.0 are admitted to the pods, also for other Services: upgrade all nodes of the mesh"

// unmarkedProxies finds the proxies of 0.6.0, which do not mark the connections that they have checked.
type unmarkedProxies struct {
	// until has the end of each address's grace, or the zero time while its node runs 0.6.0.
	until     map[netip.Addr]time.Time
	addresses []netip.Addr
	// due is the first end of a grace, or zero.
	due  time.Time
	used bool
}

// newUnmarkedProxies takes the addresses of this node, if its own proxies are of 0.6.0.
func newUnmarkedProxies(own []netip.Addr) unmarkedProxies {
	u := unmarkedProxies{until: map[netip.Addr]time.Time{}}
	for _, a := range own {
		u.until[a] = time.Now().Add(unmarkedGrace)
	}
	return u
}

// update reports whether the addresses have changed. Nodes are read only while there are guards.
func (u *unmarkedProxies) update(v view, used, nodesChanged bool) bool {
	now := time.Now()
	wasUsed := u.used
	u.used = used
	if !used {
		u.due = time.Time{}
		return false
	}
	if wasUsed && !nodesChanged && (u.due.IsZero() || now.Before(u.due)) {
		return false
	}

	for a, until := range u.until {
		if until.IsZero() {
			u.until[a] = now.Add(unmarkedGrace)
		}
	}
	for n := range withPrefix(v, v.Nodes, "") {
		if version.IsPrevious(n.Release) {
			for _, a := range n.PodSides() {
				u.until[a] = time.Time{}
			}
		}
	}

	u.due = time.Time{}
	for a, until := range u.until {
		if !until.IsZero() && !now.Before(until) {
			delete(u.until, a)
		} else {
			u.due = wait.Earliest(u.due, until)
		}
	}

	before := u.addresses
	u.addresses = slices.SortedFunc(maps.Keys(u.until), netip.Addr.Compare)
	return !slices.Equal(before, u.addresses)
}
