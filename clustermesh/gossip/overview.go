package gossip

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/identity"
)

// Overview is a snapshot of the gossip state.
type Overview struct {
	Pools    []PoolView
	Nodes    []NodeOverview
	Clusters []identity.Reach
	// Speakers lists, by cluster, the names of the nodes that announce
	// themselves as speakers.
	Speakers map[string][]string
	// Blocked lists, by peer, the local speakers that get no UDP response from
	// any of that peer's mesh pool members. Speakers that have a vote in
	// Clusters and are not listed here do reach the peer over UDP.
	Blocked map[string][]string
	// Joining lists the peers that have no member in this node's mesh pool yet,
	// and cannot be expected to at their RTT.
	Joining     []string
	Transitions []Transition
	// Keys lists the gossip keys by fingerprint, primary key first, with the
	// number of live nodes that hold and use each.
	Keys []KeyView
	// Unreachable has the reports of this cluster's other live nodes.
	Unreachable map[identity.NodeName][]UnreachableNodes
	// Problems describes current problems, one sentence each.
	Problems []string
	// Subjects has the node or cluster that a problem reports as failed, by the problem's text.
	Subjects map[string]Subject
}

// Subject is a failed node or, without a Node, a failed cluster.
type Subject struct {
	Cluster, Node string
	// AgentsOnly means that its datapath still responds.
	AgentsOnly bool
	Since      time.Time
}

// PoolView is a pool that this node is in.
type PoolView struct {
	Name, Label string
	Profile     Profile
	Health      int
	Members     []MemberView
}

// MemberView is a member of a pool.
type MemberView struct {
	Node       identity.NodeName
	Address    string
	RTT        time.Duration
	LastAck    time.Time
	UDPBlocked bool
}

// NodeOverview is a node's liveness row with additional gossip details.
type NodeOverview struct {
	identity.Liveness
	Address   string
	Member    bool
	Speaker   bool
	RTT       time.Duration
	Suspicion string
	// Silent is how long a node of this cluster has been out of this node's pool,
	// if it does not reply to this node's probes either.
	Silent time.Duration
	Key    string
}

// KeyView describes a key in the keyring.
type KeyView struct {
	Fingerprint      string
	Primary          bool
	Held, Used, Live int
}

// Overview returns a snapshot of the current state.
func (g *Gossip) Overview() Overview {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	o := Overview{Speakers: map[string][]string{}, Transitions: slices.Clone(g.reporter.history)}
	for _, name := range []string{clusterPool, meshPool} {
		if p := g.pools.active[name]; p != nil {
			view, problems := p.view(now)
			o.Pools = append(o.Pools, view)
			o.Problems = append(o.Problems, problems...)
		}
	}
	for _, err := range []error{g.keys.err, g.speaker.err} {
		if err != nil {
			o.Problems = append(o.Problems, "gossip: "+err.Error())
		}
	}
	rows, reaches := g.reporter.snapshot()
	rows = slices.Clone(rows)
	refuted := g.applyOwnView(rows, reaches)
	o.Clusters, o.Unreachable = reaches, g.outages.others()
	members := g.pools.allMembers()
	o.Nodes = slices.Grow(o.Nodes, len(rows))
	for _, row := range rows {
		node := g.overviewOf(row, members, now)
		o.Nodes = append(o.Nodes, node)
		if node.Speaker {
			o.Speakers[row.Cluster] = append(o.Speakers[row.Cluster], row.Node)
		}
	}
	for _, cluster := range g.Peers {
		if r := g.monitor.detector.clusters[cluster]; r != nil && r.joining(now) {
			o.Joining = append(o.Joining, cluster)
		}
	}
	o.Blocked = g.speaker.blockedBy()
	for _, cluster := range slices.Sorted(maps.Keys(o.Blocked)) {
		// This node's own blocked members were reported above.
		others := slices.DeleteFunc(slices.Clone(o.Blocked[cluster]), func(n string) bool { return n == g.Self.Node })
		if len(others) > 0 {
			o.Problems = append(o.Problems, fmt.Sprintf(
				"gossip with cluster %s works only over TCP, according to %s: allow UDP port %d in both directions",
				cluster, strings.Join(others, ", "), g.MeshPort))
		}
	}
	o.Keys = g.keys.views()
	o.addLivenessProblems(rows, reaches, refuted)
	return o
}

func (p *pool) view(now time.Time) (PoolView, []string) {
	v := PoolView{Name: p.name, Label: p.label, Profile: p.profile, Health: p.list.GetHealthScore()}
	members := p.snapshot()
	blocked := p.udpBlocked(now)
	var problems []string
	for _, name := range slices.SortedFunc(maps.Keys(members), compareNames) {
		m := members[name]
		is := slices.Contains(blocked, name)
		v.Members = append(v.Members, MemberView{
			Node: name, Address: m.address, RTT: m.rtt, LastAck: m.lastAck, UDPBlocked: is,
		})
		if is {
			problems = append(problems, fmt.Sprintf("gossip with %s works only over TCP: allow UDP to and from %s",
				name, m.address))
		}
	}
	return v, problems
}

func (g *Gossip) overviewOf(row identity.Liveness, members map[identity.NodeName]member, now time.Time) NodeOverview {
	name := row.NodeName()
	f := g.facts.byNode[name]
	n := g.dir.nodes[name]
	o := NodeOverview{
		Liveness: row, Address: n.OwnAddress().String(), Speaker: f.Speaker,
		RTT: g.rtt(name, members),
	}
	o.Suspicion, o.Silent = g.monitor.detector.suspicion(name, now)
	if len(f.Keys) > 0 {
		o.Key = f.Keys[0]
	}
	_, o.Member = members[name]
	return o
}

// rtt returns the RTT to a node, measured by probes or echoes, or estimated
// from coordinates.
func (g *Gossip) rtt(name identity.NodeName, members map[identity.NodeName]member) time.Duration {
	if name == g.Self {
		return 0
	}
	if m := members[name]; m.rtt > 0 {
		return m.rtt
	}
	if t := g.monitor.detector.targets[name]; t != nil && t.rtt > 0 {
		return t.rtt
	}
	if c := g.facts.byNode[name].Coordinate; c != nil && c.coordinate().IsValid() {
		return g.coords.client.DistanceTo(c.coordinate())
	}
	return 0
}

// addLivenessProblems describes the unhealthy nodes and clusters.
func (o *Overview) addLivenessProblems(rows []identity.Liveness, reaches []identity.Reach, refuted map[string]int) {
	o.Subjects = map[string]Subject{}
	add := func(problem string, subject Subject) {
		o.Problems = append(o.Problems, problem)
		o.Subjects[problem] = subject
	}

	for _, r := range reaches {
		subject := Subject{Cluster: r.Cluster, AgentsOnly: r.State == identity.ReachControlPlaneDown, Since: r.Since}
		switch r.State {
		case identity.Unreachable:
			add(clusterProblem(r, refuted[r.Cluster]), subject)
		case identity.ReachControlPlaneDown:
			add(fmt.Sprintf("cluster %s: %s, so its backends stay in service", r.Cluster, r.Reason), subject)
		}
	}

	for _, row := range rows {
		subject := Subject{Cluster: row.Cluster, Node: row.Node, AgentsOnly: row.State == identity.NodeAgentDown, Since: row.Since}
		switch row.State {
		case identity.NodeSuspect, identity.NodeDead:
			add(nodeProblem(row), subject)
		case identity.NodeAgentDown:
			add(fmt.Sprintf("node %s: agent-down, %s, so its backends stay in service", row.NodeName(), row.Reason), subject)
		}
	}
}
