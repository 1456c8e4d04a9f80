package history

import (
	"maps"
	"slices"
	"strings"
	"time"
)

// The model does not predict what a node enforces. It tracks which decisions each copy
// must have at least, and so which values a node may no longer have.

// decisions is a set of a fact's decisions, by index. Index 0 is the initial value.
type decisions uint64

// decision is a value that a command has asked for.
type decision struct {
	value Value
	// beats has the decisions that this one overrides.
	beats decisions
}

// knowledge has the decisions that a copy must have. It is never changed in place.
type knowledge map[Fact]decisions

func (k knowledge) union(other knowledge) knowledge {
	out := knowledge{}
	maps.Copy(out, k)
	for fact, known := range other {
		out[fact] |= known
	}
	return out
}

func (k knowledge) intersect(other knowledge) knowledge {
	out := knowledge{}
	for fact, known := range k {
		out[fact] = known & other[fact]
	}
	return out
}

func (k knowledge) without(lost func(Fact) bool) knowledge {
	out := maps.Clone(k)
	maps.DeleteFunc(out, func(f Fact, _ decisions) bool { return lost(f) })
	return out
}

// etcdCopy is what an etcd must have. stored includes commands that have only just
// been acknowledged, and derived those whose consequences have been written too.
type etcdCopy struct{ stored, derived knowledge }

type clusterModel struct {
	kubernetes bool
	nodes      []*nodeModel
	decided    map[Fact][]decision

	etcdDown bool
	etcd     etcdCopy
	snapshot *etcdCopy
	// source is what the API server has.
	source knowledge
	// stalled is true while its EndpointSlices do not follow the pods.
	stalled bool
	// quiet is the time since the last fault.
	quiet time.Duration
	// skewed is true once a clock has been wrong.
	skewed bool
	// services has the boundary of each Service that was last applied.
	services map[string]Value
	// deleted has the namespaces whose Service was deleted since.
	deleted map[string]bool
}

type nodeModel struct {
	Node
	cluster            *clusterModel
	stopped, cut, full bool
	skew               time.Duration
	memory, disk       knowledge
	// slow names the reconciler that is slow, if any.
	slow string
	// blind is true from a start until the agent can reach etcd. It must then keep to
	// what the previous agent knew, even if its files do not say so.
	blind bool
	// healthy is true if the status was ok at the last comparison of backends.
	healthy bool
	// last has the last value that each fact was seen with.
	last map[Fact]Value
	// extra has the namespaces with a second pod.
	extra map[string]bool
}

func (n *nodeModel) connected() bool { return !n.stopped && !n.cut && !n.cluster.etcdDown }

// permit adds a value that a fact may have, although nobody must know of it.
func (c *clusterModel) permit(fact Fact, value Value) decisions {
	all := c.decided[fact]
	if all == nil {
		all = []decision{{value: kinds[fact.Kind].initial}}
	}
	c.decided[fact] = append(all, decision{value: value})
	return 1 << len(all)
}

// decide records an acknowledged command.
func (n *nodeModel) decide(fact Fact, value Value) {
	c := n.cluster
	id := c.permit(fact, value)
	fromAPIServer := c.kubernetes && (fact.Kind == Control || fact.Kind == Boundary)

	// Clocks order two decisions if the second did not see the first.
	beats := id - 1
	if c.skewed && !fromAPIServer {
		beats = 1 | c.etcd.stored[fact] | c.beaten(fact, c.etcd.stored[fact])
	}
	all := c.decided[fact]
	all[len(all)-1].beats = beats

	if fromAPIServer {
		c.source = c.source.union(knowledge{fact: id})
	} else {
		c.etcd.stored = c.etcd.stored.union(knowledge{fact: id})
	}
}

// beaten returns the decisions that the known ones override.
func (c *clusterModel) beaten(fact Fact, known decisions) (beaten decisions) {
	for i, d := range c.decided[fact] {
		if known&(1<<i) != 0 {
			beaten |= d.beats
		}
	}
	return beaten
}

// allowed returns the values that a fact may have for someone with some knowledge.
func (c *clusterModel) allowed(fact Fact, k knowledge) (values []Value) {
	if c.decided[fact] == nil {
		return []Value{kinds[fact.Kind].initial}
	}

	beaten := c.beaten(fact, k[fact])
	for i, d := range c.decided[fact] {
		if beaten&(1<<i) == 0 && !slices.Contains(values, d.value) {
			values = append(values, d.value)
		}
	}
	return values
}

// reachEtcd ends the blindness of the agents that can reach etcd.
func (c *clusterModel) reachEtcd() {
	for _, n := range c.nodes {
		if n.blind && n.connected() {
			n.blind = false
			n.memory = n.disk.union(n.memory.intersect(c.etcd.derived))
		}
	}
}

// spread gives etcd and the connected nodes all that any of them knows.
func (c *clusterModel) spread() {
	connected := slices.DeleteFunc(slices.Clone(c.nodes), func(n *nodeModel) bool { return !n.connected() })
	if len(connected) == 0 {
		return
	}

	all := c.etcd.stored.union(c.source)
	for _, n := range connected {
		all = all.union(n.memory)
	}

	c.etcd = etcdCopy{stored: all, derived: all}
	for _, n := range connected {
		n.memory = all
		if !n.full {
			n.disk = all
		}
	}
}

// damage forgets what a state file had.
func (n *nodeModel) damage(file string) {
	n.disk = n.disk.without(func(f Fact) bool {
		return slices.ContainsFunc(kinds[f.Kind].files, func(part string) bool { return strings.Contains(file, part) })
	})
}
