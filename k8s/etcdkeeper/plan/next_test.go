package plan

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// world returns an etcd with data on nodes. Each member is NODE:CONDITION, and each
// node NAME[:CONDITION].
func world(want int, members, nodes string) World {
	w := World{Want: want, Quorum: true, Nodes: map[string]Node{}, State: State{Members: want, OnNodes: true}}
	for node := range strings.FieldsSeq(nodes) {
		name, condition, _ := strings.Cut(node, ":")
		w.Nodes[name] = Node{
			Ready: condition != "unreachable", Unreachable: condition == "unreachable", Risk: count(condition == "spot"),
			Zone: name[:1], Fitness: map[string]Fitness{"idle": Unneeded, "drifted": Outdated, "cordoned": Leaving}[condition],
		}
		if condition == "listed" {
			w.Listed = append(w.Listed, name)
		}
	}
	for i, member := range strings.Fields(members) {
		node, condition, _ := strings.Cut(member, ":")
		slot := Slot{Index: i, Role: Voter, Node: node, Dir: member}
		m := Member{ID: uint64(i + 1), PodNode: node}
		switch condition {
		case "":
			m.Healthy = true
			m.Responds = true
		case "learner":
			slot.Role = Learner
			m.Learner = true
			m.Healthy = true
			m.Responds = true
		case "removed":
			m.ID = 0
		case "new":
			slot.Role = ""
			m.ID = 0
			m.Unschedulable = node == ""
		case "long":
			m.DownFor = time.Hour
			m.LostFor = time.Hour
		case "empty":
			m.Empty = true
			m.LostFor = time.Hour
		}
		w.State.Slots = append(w.State.Slots, slot)
		w.Members[i] = m
	}
	if all, healthy := w.voters(); healthy < quorum(all) {
		w.Quorum = false
		for i := range w.Members {
			w.Members[i].ID = 0
			w.Members[i].Healthy = false
		}
	}
	return w
}

func describeStep(s Step) string {
	switch s.Action {
	case Promote:
		return fmt.Sprint("promote ", s.Index)
	case Remove:
		return fmt.Sprint("remove ", s.Index)
	case None:
		return "wait"
	}
	text := map[bool]string{false: "slots", true: "loss"}[s.Loss]
	for _, slot := range s.State.Slots {
		text += fmt.Sprintf(" %d@%s", slot.Index, slot.Node)
	}
	return text
}

func TestNext(t *testing.T) {
	for name, tc := range map[string]struct {
		want                         int
		members, nodes, step, report string
	}{
		"all is well":                  {3, "a b c", "a b c d", "wait", ""},
		"one moves: a second slot":     {1, "a", "a:cordoned b", "slots 0@a 1@b", "is moving"},
		"one moves: it joins":          {1, "a b:new", "a:cordoned b", "wait", "is joining on b"},
		"one moves: promotion":         {1, "a b:learner", "a:cordoned b", "promote 1", "is copying"},
		"one moves: the old one goes":  {1, "a b", "a:cordoned b", "remove 0", ""},
		"one moves: its slot goes":     {1, "a:removed b", "a:cordoned b", "slots 1@b", ""},
		"one moves: uncordoned":        {1, "a b:new", "a b", "slots 0@a", ""},
		"one moves: target cordoned":   {1, "a b:learner", "a:cordoned b:cordoned c", "remove 1", ""},
		"one waits for a new node":     {1, "a", "a:cordoned", "slots 0@a 1@", "add a node"},
		"one leaves a drifted node":    {1, "a", "a:drifted", "slots 0@a 1@", ""},
		"one leaves an idle node":      {1, "a", "a:idle b", "slots 0@a 1@b", ""},
		"but not for another idle one": {1, "a", "a:idle b:idle", "wait", ""},
		"nor for a spot node":          {3, "a b c", "a:idle b:idle c:idle d:spot", "wait", ""},
		"idle is better than spot":     {1, "a", "a:cordoned b:spot c:idle", "slots 0@a 1@c", ""},
		"growth spreads over zones":    {3, "a1", "a1 a2 b1 b2 c1", "slots 0@a1 1@b1 2@c1", "changing to 3"},
		"growth avoids spot nodes":     {3, "a", "a b:spot c d", "slots 0@a 1@c 2@d", ""},
		"shrinking keeps the listed":   {1, "a b c", "a b c:listed", "remove 0", ""},
		"a listed node attracts":       {3, "a b c", "a:listed b c:listed d:listed", "remove 1", ""},
		"a drain moves a member":       {3, "a b c", "a b:cordoned c d", "remove 1", ""},
		"only one at a time":           {3, "a b d:new", "a b:cordoned d e", "wait", ""},
		"not while another is down":    {3, "a:down b c", "a b:cordoned c d", "wait", "does not respond"},
		"evicted without a free node":  {3, "a b:long c", "a b:cordoned c", "wait", "uncordon the node"},
		"a deleted node":               {3, "a b:down c", "a c", "remove 1", "no longer exists"},
		"its replacement":              {3, "a b:removed c", "a c d", "slots 0@a 1@d 2@c", ""},
		"or a pending one":             {3, "a :new c", "a c", "wait", "is pending: add a node"},
		"a reboot":                     {3, "a b:down c", "a b:unreachable c d", "wait", "replaced after 2m"},
		"a dead node":                  {3, "a b:long c", "a b:unreachable c d", "remove 1", ""},
		"a crash loop":                 {3, "a b:long c", "a b c d", "wait", "see the pod's log"},
		"the last copy is unreachable": {1, "a:long", "a:unreachable b", "wait", "delete its Node object"},
		"a majority is unreachable":    {3, "a:long b:long c", "a:unreachable c d", "wait", "no quorum"},
		"a majority was just deleted":  {3, "a:down b:down c", "c d", "wait", "no quorum"},
		"a majority is lost":           {3, "a:long b:empty c", "b c d", "loss 2@c", ""},
		"all are lost":                 {3, "a:long b:long c:long", "d", "loss 0@d", ""},
		"all are empty":                {3, "a:empty b:empty c:empty", "a b c", "wait", ""},
	} {
		w := world(tc.want, tc.members, tc.nodes)
		if got := describeStep(Next(w)); got != tc.step {
			t.Errorf("%s: %s, want %s", name, got, tc.step)
		}
		if got := fmt.Sprint(Describe(w)); !strings.Contains(got, tc.report) {
			t.Errorf("%s: the report is %s, want %q", name, got, tc.report)
		}
	}
}

func TestMembersStayOnIdleListedNodes(t *testing.T) {
	w := world(3, "a b c", "a:idle b:idle c:idle d e f")
	w.Listed = []string{"a", "b", "c"}
	if got := describeStep(Next(w)); got != "wait" {
		t.Errorf("the next step is %s, want none", got)
	}
}

func TestProvisionedVolumes(t *testing.T) {
	provisioned := func(want int, members, nodes string) World {
		w := world(want, members, nodes)
		w.State.OnNodes = false
		return w
	}
	w := provisioned(1, "a", "a:cordoned b")
	if Next(w).Action != None || w.Held(0) || w.Pinned(0) {
		t.Error("a volume that follows its pod holds up a drain")
	}
	w.Members[0].VolumeNode = "a"
	if Next(w).Action != Save || !w.Held(0) {
		t.Error("a provisioner's local disk does not move")
	}
	w = provisioned(3, "a b:removed c", "a c d")
	w.Members[1].Claim = "old"
	if s := Next(w).State.Slot(1); s == nil || s.StaleClaim != "old" {
		t.Errorf("the removed member's slot becomes %+v", s)
	}
}

func TestEvictions(t *testing.T) {
	for members, want := range map[string]bool{"a": true, "a b:learner": true, "a b :new": true, "a b c": false} {
		if w := world(3, members, "a b c"); w.Held(0) != want {
			t.Errorf("%s: held is %t", members, !want)
		}
	}
	if w := world(3, "a b c", "a:drifted b c"); w.Pinned(0) || !w.Pinned(1) {
		t.Error("Karpenter must be able to replace a drifted node, and only that")
	}
}

func TestFirstStartWithoutEnoughNodes(t *testing.T) {
	w := world(3, "a:empty :new :new", "a")
	w.State.Slots[0].Role = ""
	w.Members[0].LostFor = 0
	if got := describeStep(Next(w)); got != "wait" {
		t.Errorf("while an autoscaler may add nodes: %s", got)
	}
	w.Members[1].DownFor = ReplaceAfter
	if got := describeStep(Next(w)); got != "slots 0@a" {
		t.Errorf("later: %s", got)
	}
}
