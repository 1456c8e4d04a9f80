package gossip

import (
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/identity"
	"causeway/internal/problem"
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
	Problems    problem.List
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
			o.Problems = append(o.Problems, problem.New(problem.Gossip, "gossip: %v", err))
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
			o.Problems = append(o.Problems, problem.New(problem.Gossip,
				"gossip with cluster %s works only over TCP, according to %s",
				cluster, strings.Join(others, ", ")).
				Fix("allow UDP port %d in both directions", g.MeshPort).
				About(problem.Cluster, cluster))
		}
	}
	o.Keys = g.keys.views()
	o.addLivenessProblems(rows, reaches, refuted)
	return o
}

func (p *pool) view(now time.Time) (PoolView, problem.List) {
	v := PoolView{Name: p.name, Label: p.label, Profile: p.profile, Health: p.list.GetHealthScore()}
	members := p.snapshot()
	blocked := p.udpBlocked(now)
	var problems problem.List
	for _, name := range slices.SortedFunc(maps.Keys(members), compareNames) {
		m := members[name]
		is := slices.Contains(blocked, name)
		v.Members = append(v.Members, MemberView{
			Node: name, Address: m.address, RTT: m.rtt, LastAck: m.lastAck, UDPBlocked: is,
		})
		if is {
			problems = append(problems, problem.New(problem.Gossip, "gossip with %s works only over TCP", name).
				Fix("allow UDP to and from %s", m.address).
				About(problem.Node, name))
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
	for _, r := range reaches {
		var p problem.Problem
		switch r.State {
		case identity.Unreachable:
			p = clusterProblem(r, refuted[r.Cluster]).WithCode(problem.CodeClusterDown)
		case identity.ReachControlPlaneDown:
			p = problem.New(problem.Gossip, "cluster %s: %s, so its backends stay in service", r.Cluster, r.Reason).
				WithCode(problem.CodeAgentDown)
		default:
			continue
		}
		o.Problems = append(o.Problems, p.Reaching(r.Cluster).About(problem.Cluster, r.Cluster).Began(r.Since))
	}

	for _, row := range rows {
		var p problem.Problem
		switch row.State {
		case identity.NodeSuspect, identity.NodeDead:
			p = nodeProblem(row).WithCode(problem.CodeNodeDown)
		case identity.NodeAgentDown:
			p = problem.New(problem.Gossip, "node %s: agent-down, %s, so its backends stay in service",
				row.NodeName(), row.Reason).
				WithCode(problem.CodeAgentDown)
		default:
			continue
		}
		o.Problems = append(o.Problems, p.Reaching(row.Cluster).About(problem.Node, row.NodeName()).Began(row.Since))
	}
}
