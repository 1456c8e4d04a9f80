package plan

import (
	"fmt"
	"strings"
)

// Report describes etcd for "clustermesh status", one sentence per entry.
type Report struct {
	// NoQuorum explains why etcd is unavailable.
	NoQuorum string `json:"noQuorum,omitempty"`
	// Problems need a person.
	Problems []string `json:"problems,omitempty"`
	// LacksCA is true if the first of Problems is the missing Secret with the CA.
	LacksCA bool `json:"lacksCA,omitempty"`
	// Changes are members that are pending, moving or joining while etcd works.
	Changes []string `json:"changes,omitempty"`
	// Want and Listed are those of the described World, and Busy is true while steps
	// towards them remain.
	Want   int      `json:"want,omitempty"`
	Listed []string `json:"listed,omitempty"`
	Busy   bool     `json:"busy,omitempty"`
}

// Describe returns the members that are not as wanted, and what happens next.
func Describe(w World) (r Report) {
	r.Want, r.Listed, r.Busy = w.want(), w.Listed, Next(w).Action != None
	var notes []string
	for _, slot := range w.State.Slots {
		r.Busy = r.Busy || slot.Role != Voter
		if note := w.note(slot); note != "" {
			notes = append(notes, PodName(slot.Index)+" "+note)
		}
	}
	all, _ := w.voters()
	switch {
	case !w.Quorum && len(notes) > 0:
		r.NoQuorum = "etcd has no quorum: " + strings.Join(notes, "; ")
	case !w.Quorum:
	case len(notes) == 0 && all != w.want():
		r.Changes = []string{fmt.Sprintf("etcd has %s and is changing to %d", counted(all), w.want())}
	default:
		r.Changes = notes
	}
	return r
}

func (w World) note(slot Slot) string {
	i := slot.Index
	m := w.Members[slot.Index]
	node := w.DataNode(i)
	const addNode = "add a node that can run a member"
	_, free := w.betterNode(i)
	switch {
	case !w.Quorum && w.State.Survivor:
		return "is restarting to continue without the lost members"
	case !w.Quorum && m.Responds:
		return ""
	case !w.Quorum && m.Empty:
		return "has no data"
	case w.fitnessOf(i) == gone && !m.Healthy:
		return "is down, because " + w.why(i)
	case m.ID != 0 && m.Learner:
		return "is copying the data"
	case w.Quorum && m.ID == 0 && m.Unschedulable && node == "":
		return "is pending: " + addNode + ", or see the pod's Events"
	case w.Quorum && m.ID == 0 && node != "":
		return "is joining on " + node
	case w.Quorum && m.ID == 0:
		return "is joining"
	case m.Healthy && w.fitnessOf(i) >= Leaving && free:
		return "is moving, because " + w.why(i)
	case m.Healthy && w.fitnessOf(i) >= Leaving:
		return "has to move, because " + w.why(i) + ": " + addNode
	case m.Healthy:
		return ""
	case w.Nodes[node].Unreachable && w.Quorum && free:
		return fmt.Sprintf("is down, because its node %s is unreachable: it is replaced after %s", node, ReplaceAfter)
	case w.Nodes[node].Unreachable:
		return fmt.Sprintf("is down, because its node %s is unreachable: restore the node, "+
			"or delete its Node object if it is gone for good", node)
	case w.fitnessOf(i) == Leaving && w.Quorum:
		return fmt.Sprintf("is down, because %s: uncordon the node, or %s", w.why(i), addNode)
	case w.fitnessOf(i) == Leaving && m.Unschedulable:
		return fmt.Sprintf("is pending, because %s: uncordon the node, which has its data", w.why(i))
	case m.Unschedulable:
		return "is pending: see the pod's Events"
	}
	return "does not respond: see the pod's log"
}

// why explains why a slot leaves its node.
func (w World) why(index int) string {
	return "its node " + w.DataNode(index) + map[Fitness]string{
		Fit: " is not among the listed nodes", Unneeded: " has no other work, and an autoscaler may remove it",
		Outdated: " is to be replaced by Karpenter", Leaving: " is cordoned or no longer takes members",
		gone: " no longer exists",
	}[w.fitnessOf(index)]
}

func placed(slot Slot, s State) string {
	switch {
	case !s.OnNodes:
		return PodName(slot.Index) + " with a new volume"
	case slot.Node == "":
		return PodName(slot.Index) + " on the next free node"
	}
	return PodName(slot.Index) + " on " + slot.Node
}

func counted(members int) string {
	if members == 1 {
		return "1 member"
	}
	return fmt.Sprintf("%d members", members)
}
