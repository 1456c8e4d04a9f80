package plan

import (
	"cmp"
	"fmt"
	"slices"
)

// Action is the kind of a Step.
type Action int

// Actions.
const (
	// None means that there is nothing to do now.
	None Action = iota
	// Save replaces the State. The pods and volumes then follow it.
	Save
	// Promote makes a learner a voter.
	Promote
	// Remove removes a member from etcd.
	Remove
)

// A Step is one change.
type Step struct {
	Action Action
	// State is stored first, whatever the action.
	State State
	// Index is the slot for Promote and Remove. Successor takes over if the
	// removed member is the leader.
	Index, Successor int
	// Reason is for an Event, and empty for mere bookkeeping. Loss is true if acknowledged
	// writes may be lost. There is no Event if a sole member restarts by itself on an empty
	// directory.
	Reason string
	Loss   bool
}

// Next returns the next step. Steps may fail or be repeated at any point.
func Next(w World) Step {
	rules := []func() Step{w.record, w.restartFirstStart, w.recover}
	if all, _ := w.voters(); w.Quorum && (!w.State.Survivor || all == 1) {
		rules = []func() Step{
			w.record, w.removeStray, w.shrink, w.refill, w.finishJoin, w.replace, w.grow, w.move,
		}
	}
	for _, rule := range rules {
		if step := rule(); step.Action != None {
			return step
		}
	}
	return Step{}
}

// record stores what must be known later, when etcd may have no quorum.
func (w World) record() Step {
	s := w.State.clone()
	s.Members = w.want()
	for i := range s.Slots {
		slot := &s.Slots[i]
		m := w.Members[s.Slots[i].Index]
		if s.OnNodes && slot.Node == "" {
			slot.Node = m.PodNode
		}
		switch {
		case w.voter(slot.Index):
			slot.Role = Voter
		case m.ID != 0:
			slot.Role = Learner
		}
	}
	if all, _ := w.voters(); all == 1 {
		s.Survivor = false
	}
	if slices.Equal(s.Slots, w.State.Slots) && s.Survivor == w.State.Survivor && s.Members == w.State.Members {
		return Step{}
	}
	return Step{Action: Save, State: s}
}

func (w World) remove(index int, reason string) Step {
	if !w.removable(index) {
		return Step{}
	}
	step := Step{Action: Remove, Index: index, Reason: fmt.Sprintf("removing %s, because %s", PodName(index), reason)}
	step.State = w.State.clone()
	if slot := step.State.Slot(index); slot != nil && slot.Role == Voter {
		slot.Role = Departing
	}
	for i := range w.Members {
		if i != index && w.healthyVoter(i) {
			step.Successor = i
		}
	}
	return step
}

// removeStray removes a learner that added itself just before its slot was dropped.
func (w World) removeStray() Step {
	for i, m := range w.Members {
		if m.ID != 0 && w.State.Slot(i) == nil {
			return w.remove(i, "it has no pod")
		}
	}
	return Step{}
}

// needed returns the number of slots. A single member needs a second one to move.
func (w World) needed() int {
	if all, _ := w.voters(); w.want() != 1 || all != 1 {
		return w.want()
	}
	sole := w.State.Slots[slices.IndexFunc(w.State.Slots, func(s Slot) bool { return w.voter(s.Index) })]
	alone := w
	alone.State.Slots = []Slot{sole}
	better, free := alone.betterNode(sole.Index)
	return 1 + count(better || (!free && w.fitnessOf(sole.Index) >= Outdated))
}

// betterNode reports whether a slot's data has a better node to move to, and
// whether any other node is free.
func (w World) betterNode(index int) (better, free bool) {
	own := w.DataNode(index)
	w.Members[index].Unschedulable = true // excludes its own node
	best := w.bestNode(index)
	if best == "" || own == "" {
		return false, best != ""
	}
	if !w.State.OnNodes { // The scheduler chooses, and only avoids nodes that are leaving.
		return w.fitness(own) >= Leaving, true
	}
	if w.fitness(own) == Unneeded && w.fitness(best) == Fit && w.Nodes[best].Risk > w.Nodes[own].Risk {
		return false, true
	}
	return w.fitness(best) < w.fitness(own) && (w.Nodes[best].Ready || w.fitness(own) >= Leaving), true
}

// shrink drops the worse of the first and the last slot.
func (w World) shrink() Step {
	slots := w.State.Slots
	if len(slots) <= w.needed() {
		return Step{}
	}
	first := slots[0].Index
	last := slots[len(slots)-1].Index
	index := last
	reason := fmt.Sprintf("etcd shrinks to %s", counted(w.want()))
	if cmp.Or(
		cmp.Compare(count(!w.voter(first)), count(!w.voter(last))),
		cmp.Compare(count(!w.healthyVoter(first)), count(!w.healthyVoter(last))),
		cmp.Compare(w.fitnessOf(first), w.fitnessOf(last))) > 0 {
		index = first
	}
	if w.fitnessOf(index) > Fit {
		reason = w.why(index)
	}
	if w.Members[index].ID == 0 {
		s := w.State.clone()
		s.drop(index)
		return Step{Action: Save, State: s, Reason: "deleting the pod and volume of " + PodName(index)}
	}
	if step := w.remove(index, reason); step.Action != None {
		return step
	}
	// A member in between is down, and those that remain would have no quorum.
	for _, s := range slots {
		if w.voter(s.Index) && !w.healthyVoter(s.Index) && w.Members[s.Index].DownFor >= ReplaceAfter {
			return w.remove(s.Index, reason)
		}
	}
	return Step{}
}

// refill gives a new volume to a slot whose member was removed, or that cannot
// join where it is.
func (w World) refill() Step {
	for _, slot := range w.State.Slots {
		i := slot.Index
		m := w.Members[slot.Index]
		stuck := m.DownFor >= ReplaceAfter && (m.Unschedulable || w.Nodes[w.DataNode(i)].Unreachable)
		if m.ID != 0 || (slot.Role == "" && (w.DataNode(i) == "" || (w.fitnessOf(i) < Leaving && !stuck))) {
			continue
		}
		s := w.State.clone()
		s.Generation++
		s.renew(i, w.bestNode(i), m.Claim)
		return Step{Action: Save, State: s, Reason: "starting " + placed(*s.Slot(i), s)}
	}
	return Step{}
}

func (w World) finishJoin() Step {
	for _, slot := range w.State.Slots {
		switch i, m := slot.Index, w.Members[slot.Index]; {
		case m.ID == 0 || !m.Learner:
		case w.fitnessOf(i) >= Leaving:
			return w.remove(i, w.why(i))
		case m.Healthy && !m.Terminating && m.PodNode != "":
			s := w.State.clone()
			s.Slot(i).Role = Arriving
			reason := PodName(i) + " has copied the data and becomes a voter"
			return Step{Action: Promote, State: s, Index: i, Reason: reason}
		case m.DownFor >= learnerTimeout:
			return w.remove(i, "it has not copied the data within "+learnerTimeout.String())
		}
	}
	return Step{}
}

// replace removes a voter that is down and will not come back.
func (w World) replace() Step {
	for _, slot := range w.State.Slots {
		i := slot.Index
		m := w.Members[slot.Index]
		if !w.voter(i) || m.Healthy {
			continue
		}
		_, free := w.betterNode(i)
		unreachable := w.Nodes[cmp.Or(w.DataNode(i), m.PodNode)].Unreachable
		switch fitness := w.fitnessOf(i); {
		case fitness == gone, fitness == Leaving && free && !unreachable:
			return w.remove(i, w.why(i))
		case !free || m.DownFor < ReplaceAfter:
		case unreachable:
			return w.remove(i, "its node is unreachable")
		case m.Unschedulable:
			return w.remove(i, "its pod cannot be scheduled")
		}
	}
	return Step{}
}

func (w World) grow() Step {
	had := len(w.State.Slots)
	if had >= w.needed() {
		return Step{}
	}
	reason := "etcd grows to " + counted(w.want())
	if w.want() == 1 {
		reason = fmt.Sprintf("moving %s, because %s", PodName(w.State.Slots[0].Index), w.why(w.State.Slots[0].Index))
	}
	next := w
	next.State.Generation++
	next.State.Members = w.needed()
	s := Fill(next)
	s.Members = w.State.Members
	for _, slot := range s.Slots {
		if w.State.Slot(slot.Index) == nil {
			reason += "; starting " + placed(slot, s)
		}
	}
	return Step{Action: Save, State: s, Reason: reason}
}

// move removes a healthy voter that has a better node to go to, if all is well.
func (w World) move() Step {
	slots := slices.Clone(w.State.Slots)
	if _, healthy := w.voters(); healthy != len(slots) || healthy < 3 || w.Updating {
		return Step{}
	}
	slices.SortStableFunc(slots, func(a, b Slot) int { return cmp.Compare(w.fitnessOf(b.Index), w.fitnessOf(a.Index)) })
	for _, slot := range slots {
		if better, _ := w.betterNode(slot.Index); better {
			return w.remove(slot.Index, w.why(slot.Index))
		}
	}
	return Step{}
}

// restartFirstStart begins with one member if a first start waits in vain for all. A
// majority without data proves that there never was a quorum.
func (w World) restartFirstStart() Step {
	slots := w.State.Slots
	empty := 0
	stuck := false
	for _, s := range slots {
		m := w.Members[s.Index]
		if s.Role != "" || w.Quorum {
			return Step{}
		}
		empty += count(m.Empty || (w.State.OnNodes && s.Node == ""))
		stuck = stuck || (m.Unschedulable && (m.DownFor >= ReplaceAfter || w.want() < len(slots)))
	}
	first := slices.IndexFunc(slots, func(s Slot) bool { return w.Members[s.Index].Empty })
	if !stuck || first < 0 || empty < quorum(len(slots)) {
		return Step{}
	}
	s := w.State.clone()
	s.Slots = s.Slots[first : first+1]
	reason := "not all members can be scheduled: starting with " + PodName(s.Slots[0].Index)
	return Step{Action: Save, State: s, Reason: reason}
}

// recover acts without a quorum, once so many voters are lost that it cannot return.
func (w World) recover() Step {
	var voters, alive []Slot
	unknown := !slices.ContainsFunc(w.State.Slots, func(s Slot) bool { return s.Role != "" })
	for _, s := range w.State.Slots {
		m := w.Members[s.Index]
		// In doubt, assume the membership that cannot regain its quorum.
		mayVote := m.Responds || s.Role == Arriving || (s.Role == Departing && w.Lost(s.Index))
		if s.Role == Voter || unknown || (mayVote && !m.Learner) {
			voters = append(voters, s)
			if !w.Lost(s.Index) || m.LostFor < LostAfter {
				alive = append(alive, s)
			}
		}
	}
	s := w.State.clone()
	switch {
	case w.Quorum || len(alive) >= quorum(len(voters)):
		return Step{}
	case len(alive) > 0:
		best := slices.MaxFunc(alive, func(a, b Slot) int {
			return cmp.Compare(w.Members[a.Index].Index, w.Members[b.Index].Index)
		})
		// The others' volumes are deleted, so this one must be known to be usable.
		if w.Lost(best.Index) || (len(alive) > 1 && !w.Members[best.Index].Responds) {
			return Step{}
		}
		s.Slots = []Slot{best}
		s.Survivor = true
		return Step{Action: Save, State: s, Loss: true, Reason: fmt.Sprintf(
			"%d of %d members have lost their nodes or data: %s continues alone, and may lack the last writes",
			len(voters)-len(alive), len(voters), PodName(best.Index))}
	case slices.ContainsFunc(s.Slots, w.mayStillVote):
		return Step{}
	case !slices.ContainsFunc(s.Slots, func(s Slot) bool { return !w.Members[s.Index].Empty }):
		return Step{} // They form a new etcd by themselves.
	}
	w.State.Slots = nil
	s.Slots = nil
	s.Survivor = false
	s.Generation++
	s.Epoch = s.Generation
	s.renew(0, w.bestNode(0), w.Members[0].Claim)
	return Step{Action: Save, State: s, Loss: true, Reason: "all members have lost their nodes or data: " +
		"starting an empty etcd, to which agents republish their state; restore a backup for the rest"}
}

// mayStillVote reports whether a departing member may have the last copy. One that
// stays down on a reachable node has learned of its removal.
func (w World) mayStillVote(s Slot) bool {
	return s.Role == Departing && !w.Lost(s.Index) &&
		(w.Nodes[w.DataNode(s.Index)].Unreachable || w.Members[s.Index].DownFor < learnerTimeout)
}
