package history

import (
	"math/rand/v2"
	"slices"

	"pgregory.net/rapid"
)

// Length is the number of steps in a random history.
const Length = 50

// spareSlots make up for the slots that draw no step.
const spareSlots = 16

// Draw returns a random history. Most steps are in one cluster, so that they meet. Only
// that cluster has two nodes.
func Draw(t *rapid.T) (h History) {
	var weighted []*operation
	for i := range operations {
		weighted = append(weighted, slices.Repeat([]*operation{&operations[i]}, operations[i].weight)...)
	}
	focus := rapid.IntRange(0, len(Clusters)-1).Draw(t, "focus")

	for slot := range Length + spareSlots {
		// 0 is no step, so that shrinking removes steps. rapid favors small numbers,
		// and the slot's offset spreads those over all operations.
		choice := rapid.IntRange(0, len(weighted)).Draw(t, "operation")
		details := rapid.IntRange(0, 1<<detailBits-1).Draw(t, "details")
		if choice == 0 || len(h) == Length {
			continue
		}

		const stride = 37 // any number without a common factor with len(weighted)
		op := weighted[(choice+slot)*stride%len(weighted)]
		h = append(h, fill(op, focus, uint64(details)<<16|uint64(choice)<<8|uint64(slot)))
	}
	return h
}

// detailBits is small, because shrinking tries every bit.
const detailBits = 3

// fill derives a step's node and arguments from a number.
func fill(op *operation, focus int, seed uint64) Step {
	random := rand.New(rand.NewPCG(seed, 0))

	node := NodesOf(Clusters[focus])[random.IntN(2)]
	if random.IntN(8) == 0 {
		node = NodesOf(peersOf(node.Cluster)[random.IntN(2)])[0]
	}
	step := Step{Node: node, Op: op.name, Hasty: random.IntN(3) == 0}

	for _, choices := range op.args {
		if slices.Equal(choices, anyPeer) {
			choices = peersOf(node.Cluster)
		}
		step.Args = append(step.Args, choices[random.IntN(len(choices))])
	}
	return step
}
