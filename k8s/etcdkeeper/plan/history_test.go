package plan

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

const tick = 20 * time.Second

// A disk is the data in one directory.
type disk struct {
	// id is the member that the data belongs to, or 0 while it is empty.
	id uint64
	// store tells apart etcd clusters that were formed separately.
	store int
}

// cluster models Kubernetes, etcd and the servers' own rules for joining.
type cluster struct {
	t     *testing.T
	rand  *rand.Rand
	w     World
	disks map[string]*disk // by directory
	// members and learner are etcd's membership, by slot.
	members  map[int]uint64
	learner  uint64
	store    int
	serial   uint64
	stopped  map[string]bool // directories whose pod is evicted or restarting
	retired  map[string]bool
	history  []string
	accident bool // a node was lost without a drain
}

func newCluster(t *testing.T, seed uint64, members, nodes int) *cluster {
	c := &cluster{
		t: t, rand: rand.New(rand.NewPCG(seed, 0)), disks: map[string]*disk{}, members: map[int]uint64{},
		stopped: map[string]bool{}, retired: map[string]bool{},
	}
	c.w = World{Want: members, Nodes: map[string]Node{}, State: State{Members: members, OnNodes: true, Token: "t"}}
	for range nodes {
		c.addNode()
	}
	c.w.State = Fill(c.w)
	return c
}

func (c *cluster) logf(format string, args ...any) {
	c.history = append(c.history, fmt.Sprintf(format, args...))
}

func (c *cluster) fatalf(format string, args ...any) {
	c.t.Helper()
	c.t.Fatalf("%s\n%s\n%+v", fmt.Sprintf(format, args...), strings.Join(c.history, "\n"), c.w)
}

func (c *cluster) addNode() {
	c.serial++
	name := fmt.Sprint("n", c.serial)
	c.w.Nodes[name] = Node{Ready: true, Zone: fmt.Sprint(c.serial % 3)}
	c.logf("add %s", name)
}

func (c *cluster) disk(s Slot) *disk {
	if c.disks[s.Dir] == nil {
		c.disks[s.Dir] = &disk{}
	}
	return c.disks[s.Dir]
}

func (c *cluster) runs(s Slot) bool {
	n, exists := c.w.Nodes[s.Node]
	return exists && !n.Unreachable && !c.stopped[s.Dir]
}

func (c *cluster) isVoter(s Slot) bool {
	id := c.members[s.Index]
	return id != 0 && id != c.learner && c.disk(s).id == id
}

func (c *cluster) hasQuorum() bool {
	up := 0
	for _, s := range c.w.State.Slots {
		up += count(c.runs(s) && c.isVoter(s))
	}
	return up >= quorum(len(c.members)-count(c.learner != 0))
}

// advance lets the scheduler and the servers act.
func (c *cluster) advance() {
	slots := c.w.State.Slots
	empty := 0
	for _, s := range slots {
		if c.w.Nodes[s.Node].Fitness < Leaving && c.rand.IntN(2) == 0 {
			delete(c.stopped, s.Dir)
		}
		if m := &c.w.Members[s.Index]; s.Node == "" && m.PodNode == "" {
			m.PodNode = c.w.bestNode(s.Index)
		}
		empty += count(c.runs(s) && c.disk(s).id == 0)
	}
	switch {
	case empty == len(slots):
		c.store++
		c.members = map[int]uint64{}
		c.learner = 0
		for _, s := range slots {
			c.serial++
			c.members[s.Index], *c.disk(s) = c.serial, disk{c.serial, c.store}
		}
		c.logf("store %d forms", c.store)
	case c.w.State.Survivor && c.runs(slots[0]):
		c.members = map[int]uint64{slots[0].Index: c.disk(slots[0]).id}
		c.learner = 0
	case c.hasQuorum() && c.learner == 0:
		s := slots[c.rand.IntN(len(slots))]
		if c.runs(s) && c.disk(s).id == 0 {
			c.serial++
			c.members[s.Index], c.learner, *c.disk(s) = c.serial, c.serial, disk{c.serial, c.store}
		}
	}
}

func (c *cluster) observe() {
	c.w.Quorum = c.hasQuorum()
	for i := range c.w.Members {
		was := c.w.Members[i]
		m := Member{}
		if c.w.Quorum {
			m.ID = c.members[i]
			m.Learner = c.members[i] != 0 && c.members[i] == c.learner
		}
		s := c.w.State.Slot(i)
		if s != nil && s.Node == "" {
			m.PodNode, m.Unschedulable = was.PodNode, was.PodNode == ""
		} else if s != nil && c.runs(*s) {
			id := c.disk(*s).id
			m.PodNode = s.Node
			m.Empty = id == 0
			m.Responds = id != 0 && id == c.members[i]
			m.Healthy = m.Responds && c.w.Quorum
			m.Learner = m.Learner || (m.Responds && id == c.learner)
		}
		c.w.Members[i] = m
		if !m.Healthy && s != nil {
			c.w.Members[i].DownFor = was.DownFor + tick
		}
		if s != nil && c.w.Lost(i) {
			c.w.Members[i].LostFor = was.LostFor + tick
		}
	}
}

// step runs one pass of the keeper, and checks the invariants.
func (c *cluster) step() Action {
	c.advance()
	c.observe()
	step := Next(c.w)
	had := c.w.Quorum
	if step.Action == None || c.rand.IntN(5) == 0 { // The step fails.
		return step.Action
	}
	c.logf("step %d %s", step.Action, step.Reason)
	c.save(step)
	switch {
	case step.Action == Save || c.rand.IntN(5) == 0: // etcd rejects the request.
	case step.Action == Promote:
		c.learner = 0
	case step.Action == Remove:
		if c.members[step.Index] == c.learner {
			c.learner = 0
		}
		delete(c.members, step.Index)
	}
	if had && !c.hasQuorum() {
		c.fatalf("the step cost the quorum")
	}
	return step.Action
}

func (c *cluster) save(step Step) {
	if step.Loss && (c.w.Quorum || !c.accident) {
		c.fatalf("data is given up without need")
	}
	kept := func(s Slot) bool { now := step.State.Slot(s.Index); return now != nil && now.Dir == s.Dir }
	copies := 0
	left := 0
	for _, s := range c.w.State.Slots {
		if _, exists := c.w.Nodes[s.Node]; exists && c.isVoter(s) {
			copies, left = copies+1, left+count(kept(s))
		}
		if !kept(s) {
			c.retired[s.Dir] = true
			c.w.Members[s.Index] = Member{}
		}
	}
	if left < copies && (!step.Loss || left == 0) {
		c.fatalf("%d of %d voters keep their data", left, copies)
	}
	nodes := map[string]bool{}
	for i, s := range step.State.Slots {
		if c.retired[s.Dir] || (s.Node != "" && nodes[s.Node]) || s.Index != step.State.Slots[0].Index+i || s.Index >= MaxSlots {
			c.fatalf("the slots become %+v", step.State.Slots)
		}
		nodes[s.Node] = true
	}
	c.w.State = step.State
}

// drain deletes a cordoned node once the disruption budgets have let its member go.
func (c *cluster) drain(node string) {
	for _, s := range c.w.State.Slots {
		if s.Node != node || c.stopped[s.Dir] {
			continue
		}
		others := 0
		for _, other := range c.w.State.Slots {
			others += count(other != s && c.runs(other) && c.isVoter(other) && c.hasQuorum())
		}
		// A pod is held from before its promotion, and all are while one is removed.
		unrecorded := c.disk(s).id != 0 && (s.Role == "" || s.Role == Departing)
		if c.w.Held(s.Index) || unrecorded || others < len(c.w.State.Slots)-1 {
			return
		}
		c.stopped[s.Dir] = true
	}
	delete(c.w.Nodes, node)
	c.logf("%s is drained and deleted", node)
}

func (c *cluster) disturb(accidents bool) {
	names := slices.Sorted(maps.Keys(c.w.Nodes))
	if len(names) == 0 {
		c.addNode()
		return
	}
	name := names[c.rand.IntN(len(names))]
	n := c.w.Nodes[name]
	switch event := c.rand.IntN(12); {
	case event < 2 && len(names) < 7:
		c.addNode()
	case event == 2:
		c.w.Want = []int{1, 3, 5}[c.rand.IntN(3)]
		c.logf("want %d", c.w.Want)
	case event == 3:
		c.w.Listed = []string{name, "missing"}
		c.logf("list %s", name)
	case event < 7 && n.Fitness == Leaving:
		c.drain(name)
	case event < 8:
		n.Fitness = []Fitness{Fit, Unneeded, Outdated, Leaving, Leaving}[c.rand.IntN(5)]
		c.w.Nodes[name] = n
		c.logf("%s gets fitness %d", name, n.Fitness)
	case event == 8 && accidents:
		n.Unreachable = !n.Unreachable
		c.w.Nodes[name] = n
		c.accident = true
		c.logf("%s unreachable: %t", name, n.Unreachable)
	case event == 9 && accidents:
		delete(c.w.Nodes, name)
		c.accident = true
		c.logf("%s is lost", name)
	}
}

// settle ends the disturbances, and expects the wanted members on fit nodes.
func (c *cluster) settle() {
	for name, n := range c.w.Nodes {
		n.Unreachable = false
		n.Fitness = min(n.Fitness, Outdated)
		c.w.Nodes[name] = n
	}
	for range MaxSlots + 1 {
		c.addNode()
	}
	for range 300 {
		c.step()
	}
	if r := Describe(c.w); !c.w.Quorum || r.Busy || len(r.Changes) > 0 || len(c.members) != c.w.Want ||
		slices.ContainsFunc(c.w.State.Slots, func(s Slot) bool { return c.w.fitnessOf(s.Index) > Fit }) {
		c.fatalf("etcd does not settle: %+v", r)
	}
}

func TestRandomHistories(t *testing.T) {
	for seed := range uint64(120) {
		accidents := seed%2 == 1
		c := newCluster(t, seed, []int{1, 3, 5}[seed%3], 5)
		c.logf("seed %d", seed)
		for !c.w.Quorum || c.w.State.Slots[0].Role == "" {
			c.step()
		}
		for range 150 {
			c.disturb(accidents)
			for range c.rand.IntN(4) {
				c.step()
			}
			if !accidents && (!c.hasQuorum() || c.store != 1) {
				c.fatalf("drains alone have cost the quorum or the data")
			}
		}
		c.settle()
	}
}

// Unless its size is set, a single member grows with its cluster, and keeps its quorum and data.
func TestSingleMemberGrowsWithItsCluster(t *testing.T) {
	for want, grown := range map[int]int{0: 3, 1: 1} {
		c := newCluster(t, 1, 1, 2)
		c.w.Want = want
		for !c.w.Quorum || c.w.State.Slots[0].Role == "" {
			c.step()
		}

		wantMembers := func(when string, members int) {
			t.Helper()
			for range 100 {
				c.step()
				if !c.hasQuorum() || c.store != 1 {
					c.fatalf("%s, etcd has lost its quorum or its data", when)
				}
			}
			if r := Describe(c.w); len(c.members) != members || r.Want != members || r.Busy {
				c.fatalf("%s, etcd has %d members, want %d: %+v", when, len(c.members), members, r)
			}
		}
		setNodes := func(to Node) {
			for name := range c.w.Nodes {
				c.w.Nodes[name] = to
			}
		}

		setNodes(Node{Ready: true, Steady: true})
		wantMembers("on two nodes", 1)

		c.addNode()
		c.w.Nodes["cordoned"] = Node{Ready: true, Steady: true, Fitness: Leaving}
		wantMembers("with a new and a cordoned node", 1)

		delete(c.w.Nodes, "cordoned")
		setNodes(Node{Ready: true, Steady: true})
		wantMembers("on three nodes", grown)

		setNodes(Node{Ready: true})
		wantMembers("after the nodes have restarted", grown)
	}
}
