package gossip

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/cespare/xxhash/v2"

	"causeway/identity"
)

// Speakers is the number of nodes that represent a cluster in the mesh pool. It
// tolerates one failed and one slow speaker.
const Speakers = 3

// rendezvous returns the k candidates that rank highest for a purpose, by
// rendezvous hashing (Thaler and Ravishankar, 1998). Nodes with the same
// candidates get the same result, and adding or removing a candidate changes it
// minimally.
func rendezvous(purpose string, candidates []identity.NodeName, k int) []identity.NodeName {
	type ranked struct {
		name  identity.NodeName
		score uint64
	}
	all := make([]ranked, 0, len(candidates))
	for _, name := range candidates {
		all = append(all, ranked{name, xxhash.Sum64String(purpose + "\x00" + name.String())})
	}
	slices.SortFunc(all, func(a, b ranked) int {
		if a.score != b.score {
			return cmp.Compare(b.score, a.score)
		}
		return cmp.Compare(a.name.String(), b.name.String()) // allocates, so only for ties
	})
	out := make([]identity.NodeName, 0, k)
	for _, r := range all[:min(k, len(all))] {
		out = append(out, r.name)
	}
	return out
}

// speakersOf chooses a cluster's speakers among its live nodes, without zones.
func speakersOf(live []identity.NodeName) []identity.NodeName {
	return rendezvous("speaker", live, Speakers)
}

// spreadSpeakers chooses a cluster's speakers among its live nodes, in as many
// zones as possible.
//
// A node without a known zone is chosen exactly if speakersOf chooses it, and the
// other seats go to nodes with zones. The highest-ranking node is always chosen,
// which leaves a speaker even while the nodes disagree on the zones.
func spreadSpeakers(live []identity.NodeName, zoneOf func(identity.NodeName) string) (chosen []identity.NodeName) {
	var zoned []identity.NodeName
	for rank, name := range rendezvous("speaker", live, len(live)) {
		switch {
		case zoneOf(name) != "":
			zoned = append(zoned, name)
		case rank < Speakers:
			chosen = append(chosen, name)
		}
	}
	seats := map[string]int{}
	for len(chosen) < Speakers && len(zoned) > 0 {
		next := slices.MinFunc(zoned, func(a, b identity.NodeName) int {
			return cmp.Compare(seats[zoneOf(a)], seats[zoneOf(b)])
		})
		seats[zoneOf(next)]++
		chosen = append(chosen, next)
		zoned = slices.DeleteFunc(zoned, func(n identity.NodeName) bool { return n == next })
	}
	return chosen
}

// watchersOf chooses the live nodes that monitor an unresponsive node in their
// cluster.
func watchersOf(subject identity.NodeName, live []identity.NodeName) []identity.NodeName {
	return rendezvous("watcher of "+subject.String(), live, 2)
}

// AnnouncerOf chooses the node that responds to ARP or NDP for an address. There
// must be at least one candidate.
func AnnouncerOf(address netip.Addr, candidates []identity.NodeName) identity.NodeName {
	return rendezvous("announcer of "+address.String(), candidates, 1)[0]
}
