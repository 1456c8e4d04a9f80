package pathcheck

import (
	"cmp"
	"hash/fnv"
	"slices"

	"causeway/identity"
)

// Nodes without recent traffic are sampled, so that in a small mesh a broken path
// is known before a client needs it, and a large one costs no more.
const (
	sampleWithBackends = 256
	sampleOthers       = 32
)

// sample returns the nodes to probe without traffic. Each node chooses different
// ones, and a change of the mesh replaces few of them.
func sample(self identity.NodeName, nodes []*identity.Node, hasBackends func(identity.NodeName) bool) []*identity.Node {
	type ranked struct {
		node *identity.Node
		rank uint64
	}
	all := make([]ranked, len(nodes))
	for i, n := range nodes {
		h := fnv.New64a()
		h.Write([]byte(n.NodeName().String() + " " + self.String()))
		all[i] = ranked{n, h.Sum64()}
	}
	slices.SortFunc(all, func(a, b ranked) int { return cmp.Compare(a.rank, b.rank) })
	var with, others []*identity.Node
	for _, r := range all {
		switch {
		case len(with) < sampleWithBackends && hasBackends(r.node.NodeName()):
			with = append(with, r.node)
		case len(others) < sampleOthers:
			others = append(others, r.node)
		}
	}
	return append(with, others...)
}
