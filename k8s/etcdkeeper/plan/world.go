package plan

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

const (
	// ReplaceAfter is how long a member may be down on an unreachable node, or
	// unschedulable, before it is replaced. Most reboots are shorter.
	ReplaceAfter = 2 * time.Minute
	// LostAfter is how long a member must stay lost before etcd goes on without its
	// data and without a quorum. A deleted Node may register again.
	LostAfter = time.Minute
	// SteadyAfter is how long a node must have been ready before etcd grows onto it. An
	// upgrade of a small node pool has extra nodes for a few minutes, and members on
	// those would block its drains.
	SteadyAfter = 10 * time.Minute
	// learnerTimeout is how long a learner may take to copy the data.
	learnerTimeout = 5 * time.Minute
)

// Fitness ranks nodes as places for a member. Lower is better.
type Fitness int

// Values of Fitness. Members move to a lower one.
const (
	listed Fitness = iota - 1
	Fit
	// Unneeded is a node that an autoscaler may remove, were it not for the member.
	// That is a guess: it may be in a fixed pool. So the list and Risk count for more.
	Unneeded
	// Outdated is a node that an autoscaler wants to replace.
	Outdated
	// Leaving is a node that is cordoned, or takes no member for another reason.
	Leaving
	gone
)

// Node describes a Kubernetes node.
type Node struct {
	Zone    string
	Fitness Fitness
	// Risk ranks how likely the node is to be removed, from 0.
	Risk int
	// Ready is false also in a new cluster without a pod network. Unreachable is
	// true if the kubelet has stopped reporting.
	Ready, Unreachable bool
	// Steady is true if it has been ready for SteadyAfter.
	Steady bool
}

// Member is what is observed in a slot.
type Member struct {
	// ID is 0 unless etcd has a quorum and a member in the slot.
	ID      uint64
	Learner bool
	// Healthy is true if that member responds and has a leader.
	Healthy bool
	// Responds is true if any etcd does, and Index is then its Raft index.
	Responds bool
	Index    uint64
	// Empty is true if the server reports that it has no data.
	Empty bool

	// Claim is the UID of the slot's claim, and VolumeNode the hostname to which a
	// provisioner has tied its volume.
	Claim, VolumeNode string
	// PodNode is the hostname of the pod's node. The fields about the pod are zero
	// for one whose volume has been given up.
	PodNode       string
	Terminating   bool
	Unschedulable bool
	// DownFor is how long the slot has not been healthy, and LostFor how long
	// [World.Lost] has been true.
	DownFor, LostFor time.Duration
}

// World is the input of [Next].
type World struct {
	State State
	// Want is the wanted number of members. 0 keeps State.Members, except that a single
	// member becomes three once there are nodes for them.
	Want int
	// Listed holds the hostnames that the user prefers.
	Listed []string
	// Nodes is keyed by hostname. It needs to hold all nodes only if a step changes
	// the slots, or if [World.Unsettled] is true.
	Nodes   map[string]Node
	Members [MaxSlots]Member
	Quorum  bool
	// Updating is true during a rolling update, and while a pod is not ready.
	Updating bool
}

// redundant is the smallest number of members that tolerates a failure.
const redundant = 3

func (w World) want() int {
	if w.mayGrow() && w.steadyNodes() >= redundant {
		return redundant
	}
	return cmp.Or(w.Want, w.State.Members)
}

// mayGrow reports whether etcd has a single member that nobody has asked for, and that is
// healthy, not moving and not about to restart.
func (w World) mayGrow() bool {
	if w.Want != 0 || w.State.Members != 1 || len(w.State.Slots) != 1 {
		return false
	}
	return w.healthyVoter(w.State.Slots[0].Index) && !w.Updating
}

func (w World) steadyNodes() (n int) {
	for _, node := range w.Nodes {
		n += count(node.Steady && node.Fitness == Fit)
	}
	return n
}

// DataNode returns the node to which a slot's data is tied, or "".
func (w World) DataNode(index int) string {
	if slot := w.State.Slot(index); slot != nil && w.State.OnNodes {
		return slot.Node
	}
	return w.Members[index].VolumeNode
}

// Lost reports whether a slot's data is gone.
func (w World) Lost(index int) bool {
	m := w.Members[index]
	return m.Empty || (!m.Responds && w.fitnessOf(index) == gone)
}

// Unsettled reports whether the next step may depend on nodes that are neither a
// member's nor listed.
func (w World) Unsettled() bool {
	return w.mayGrow() || len(w.State.Slots) != w.want() || slices.ContainsFunc(w.State.Slots, func(s Slot) bool {
		return !w.healthyVoter(s.Index) || w.fitnessOf(s.Index) > Fit
	})
}

func (w World) fitness(node string) Fitness {
	switch n, exists := w.Nodes[node]; {
	case !exists:
		return gone
	case n.Fitness <= Unneeded && slices.Contains(w.Listed, node):
		return listed
	default:
		return n.Fitness
	}
}

// fitnessOf returns Fit for a volume that can follow its pod to any node.
func (w World) fitnessOf(index int) Fitness {
	if node := w.DataNode(index); node != "" {
		return w.fitness(node)
	}
	return Fit
}

// bestNode returns the best node that no other slot uses, or "". It spreads the
// members over zones, but not at the price of a node that is likely to go.
func (w World) bestNode(index int) string {
	taken := map[string]bool{}
	inZone := map[string]int{}
	for _, s := range w.State.Slots {
		if node := cmp.Or(w.DataNode(s.Index), w.Members[s.Index].PodNode); s.Index != index {
			taken[node] = true
			inZone[w.Nodes[node].Zone]++
		}
	}
	if w.Members[index].Unschedulable {
		taken[w.DataNode(index)] = true
	}
	free := slices.DeleteFunc(slices.Collect(maps.Keys(w.Nodes)), func(node string) bool {
		return taken[node] || w.fitness(node) >= Leaving || w.Nodes[node].Unreachable
	})
	if len(free) == 0 {
		return ""
	}
	certain := func(node string) Fitness {
		if f := w.fitness(node); f != Unneeded {
			return f
		}
		return Fit
	}
	return slices.MinFunc(free, func(a, b string) int {
		x := w.Nodes[a]
		y := w.Nodes[b]
		return cmp.Or(
			cmp.Compare(certain(a), certain(b)),
			cmp.Compare(slices.Index(w.Listed, a), slices.Index(w.Listed, b)),
			cmp.Compare(count(!x.Ready), count(!y.Ready)), cmp.Compare(x.Risk, y.Risk),
			cmp.Compare(w.fitness(a), w.fitness(b)), cmp.Compare(inZone[x.Zone], inZone[y.Zone]), cmp.Compare(a, b))
	})
}

func count(b bool) int {
	if b {
		return 1
	}
	return 0
}

func (w World) voter(index int) bool { return w.Members[index].ID != 0 && !w.Members[index].Learner }

func (w World) healthyVoter(index int) bool {
	return w.voter(index) && w.Members[index].Healthy && !w.Members[index].Terminating
}

// voters counts the voters, and the healthy ones among them.
func (w World) voters() (all, healthy int) {
	for i := range w.Members {
		all, healthy = all+count(w.voter(i)), healthy+count(w.healthyVoter(i))
	}
	return all, healthy
}

func quorum(voters int) int { return voters/2 + 1 }

// removable reports whether the healthy voters are a quorum with and without a
// member.
func (w World) removable(index int) bool {
	if !w.voter(index) {
		return true
	}
	all, healthy := w.voters()
	return healthy >= quorum(all) && healthy-count(w.healthyVoter(index)) >= quorum(all-1)
}

// Held reports whether a slot's pod must not be evicted, although a budget of one
// unavailable pod might allow it: it has the last copy of the data, or etcd has no
// voter to spare.
func (w World) Held(index int) bool {
	voters := 0
	slot := w.State.Slot(index)
	for _, s := range w.State.Slots {
		voters += count(s.Role == Voter)
	}
	if slot == nil || slot.Role == "" || voters > 2 {
		return false
	}
	return len(w.State.Slots) > 1 || w.DataNode(index) != ""
}

// Pinned reports whether autoscalers should leave a slot's node alone. They cannot
// tell that its data is tied to the node.
func (w World) Pinned(index int) bool {
	return w.DataNode(index) != "" && (w.Held(index) || w.fitnessOf(index) < Outdated)
}
