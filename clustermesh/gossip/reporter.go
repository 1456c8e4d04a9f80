package gossip

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	"causeway/identity"
)

// reporter derives the liveness and reachability rows from the verdicts and the
// speakers' votes, and records their transitions.
type reporter struct {
	cfg      *Config
	dir      *directory
	pools    *poolSet
	facts    *factStore
	verdicts *verdictStore
	ledger   *ledger

	rows    map[identity.NodeName]identity.Liveness
	reaches map[string]identity.Reach
	// sorted caches the rows in order, or is nil. It is replaced, never modified.
	sorted []identity.Liveness
	// These are the last refresh's inputs: the directory's version, the reasons of
	// the unreachable clusters, and the nodes that had a state of their own.
	version     uint64
	unreachable map[string]string
	notable     map[identity.NodeName]NodeView

	removed bool // rows were removed since the last refresh
	// unvoted records until when a previously reachable cluster keeps that state
	// although no speaker has a vote on it.
	unvoted map[string]time.Time
	history []Transition
}

// maxTransitions limits the history of state changes.
const maxTransitions = 20

// refresh recomputes the rows, records transitions, and reports whether anything
// has changed.
func (rep *reporter) refresh(now time.Time) bool {
	view := rep.view()
	nodes, clusters := Quarantine(view)
	lost := rep.lostLinks(clusters)
	rowsChanged := rep.refreshRows(view, nodes, clusters, now)
	reaches := map[string]identity.Reach{}
	for _, cluster := range append([]string{rep.cfg.Self.Cluster}, rep.cfg.Peers...) {
		r := rep.reach(cluster, view.Votes[cluster], clusters[cluster], now)
		r.LinkDown = lost[cluster]
		reaches[cluster] = r
	}
	for cluster, r := range reaches {
		if old := rep.reaches[cluster]; old.State != r.State && old.State != "" {
			rep.record(Transition{
				At: now, Subject: cluster, From: string(old.State), To: string(r.State), Reason: r.Reason,
			})
		}
	}
	changed := rep.removed || rowsChanged || !reflect.DeepEqual(reaches, rep.reaches)
	rep.reaches = reaches
	rep.removed = false
	return changed
}

// refreshRows updates the rows that may have changed, given the reasons for
// quarantine. Speakers publish RTTs all the time, so it must not visit every node.
func (rep *reporter) refreshRows(
	view View, nodes map[identity.NodeName]string, clusters map[string]string, now time.Time,
) (changed bool) {
	update := func(name identity.NodeName) {
		if _, known := rep.dir.nodes[name]; known {
			changed = rep.setRow(rep.row(name, nodes[name], clusters[name.Cluster]), now) || changed
		}
	}
	rebuilt := rep.version != rep.dir.version
	if rebuilt {
		before := len(rep.rows)
		maps.DeleteFunc(rep.rows, func(name identity.NodeName, _ identity.Liveness) bool {
			_, known := rep.dir.nodes[name]
			return !known
		})
		changed = len(rep.rows) != before
	}
	for cluster, names := range rep.dir.byCluster {
		if rebuilt || clusters[cluster] != rep.unreachable[cluster] {
			for _, name := range names {
				update(name)
			}
		}
	}
	for name := range view.Nodes {
		update(name)
	}
	for name := range rep.notable {
		if _, still := view.Nodes[name]; !still {
			update(name)
		}
	}
	rep.version = rep.dir.version
	rep.unreachable = clusters
	rep.notable = view.Nodes
	if changed {
		rep.sorted = nil
	}
	return changed
}

// setRow stores a row, records its transition, and reports whether it differs.
func (rep *reporter) setRow(row identity.Liveness, now time.Time) bool {
	name := row.NodeName()
	old, had := rep.rows[name]
	if had && old == row {
		return false
	}
	if from := cmp.Or(old.State, identity.NodeAlive); from != row.State || (had && old.Draining != row.Draining) {
		rep.record(Transition{
			At: now, Subject: name.String(), From: describeState(old), To: describeState(row), Reason: row.Reason,
			By: row.By,
		})
	}
	rep.rows[name] = row
	return true
}

// linkDownReason is the reason given for an unreachable peer whose link is
// down, which is indistinguishable from a failure of the whole cluster.
const linkDownReason = "the transit link to it is down, so the state of its nodes is unknown"

// lostLinks returns the unreachable clusters whose transit link is down, and
// replaces their reasons. A link alone quarantines nothing: the votes decide.
func (rep *reporter) lostLinks(unreachable map[string]string) map[string]bool {
	lost := map[string]bool{}
	for cluster := range unreachable {
		if rep.cfg.LinkDown != nil && rep.cfg.LinkDown(cluster) {
			lost[cluster] = true
			unreachable[cluster] = linkDownReason
		}
	}
	return lost
}

// describeState formats a state for display.
func describeState(l identity.Liveness) string {
	state := string(cmp.Or(l.State, identity.NodeAlive))
	if l.Draining {
		state += ", draining"
	}
	return state
}

func (rep *reporter) record(t Transition) {
	rep.history = append([]Transition{t}, rep.history...)
	rep.history = rep.history[:min(len(rep.history), maxTransitions)]
}

// view returns the input to Quarantine. It omits the nodes that have no verdict,
// and are neither drained nor silent: their rows depend only on their cluster.
func (rep *reporter) view() View {
	v := View{
		Self: rep.cfg.Self, Nodes: map[identity.NodeName]NodeView{}, Votes: map[string][]identity.ReachState{},
		Silent: map[identity.NodeName]int{},
	}
	add := func(name identity.NodeName) {
		if _, known := rep.dir.nodes[name]; known {
			v.Nodes[name] = NodeView{
				State: rep.verdicts.stateOf(name), Draining: rep.facts.byNode[name].Draining, Known: true,
			}
		}
	}
	for name := range rep.verdicts.public {
		add(name)
	}
	for name := range rep.verdicts.private {
		add(name)
	}
	for name, f := range rep.facts.byNode {
		if f.Draining {
			add(name)
		}
	}
	for _, name := range rep.pools.live() {
		f := rep.facts.byNode[name]
		if name == rep.cfg.Self {
			f = rep.facts.own
		}
		if !f.Speaker {
			continue
		}
		for cluster, vote := range f.Votes {
			v.Votes[cluster] = append(v.Votes[cluster], vote)
		}
		for cluster, nodes := range f.Silent {
			for _, node := range nodes {
				silent := identity.NodeName{Cluster: cluster, Node: node}
				v.Silent[silent]++
				add(silent)
			}
		}
	}
	return v
}

func (rep *reporter) row(name identity.NodeName, quarantined, cluster string) identity.Liveness {
	v := rep.verdicts.current(name)
	f := rep.facts.byNode[name]
	row := identity.Liveness{
		Cluster: name.Cluster, Node: name.Node, State: rep.verdicts.stateOf(name), Reason: v.Reason,
		Draining: f.Draining, Quarantined: quarantined != "" || cluster != "",
	}
	if v.Since != 0 {
		row.Since = time.UnixMilli(v.Since)
	}
	if d := rep.ledger.get(verdictKey(name)); d != nil {
		row.By = d.Signer().String()
	}
	if _, private := rep.verdicts.private[name]; private {
		row.By = rep.cfg.Self.String()
	}
	if quarantined != "" && !(row.State == identity.NodeSuspect || row.State == identity.NodeDead) {
		row.Reason = quarantined
	}
	if cluster != "" {
		row.Reason = cmp.Or(row.Reason, "cluster "+name.Cluster+" is unreachable: "+cluster)
	}
	return row
}

// A reachable cluster keeps that state for holdTime plus holdRTTs round trips
// without any vote. Speakers that restart together lose their old votes before
// they have probed again.
const (
	holdTime = 3 * time.Second
	holdRTTs = 3
)

// hold returns the state of a previously reachable cluster on which no speaker
// has a vote.
func (rep *reporter) hold(old identity.Reach, now time.Time) identity.ReachState {
	until, held := rep.unvoted[old.Cluster]
	if !held {
		until = now.Add(holdTime + time.Duration(holdRTTs*old.RTT*float64(time.Millisecond)))
		rep.unvoted[old.Cluster] = until
	}
	if now.Before(until) {
		return identity.Reachable
	}
	delete(rep.unvoted, old.Cluster)
	return identity.ReachUnknown
}

func (rep *reporter) reach(
	cluster string, votes []identity.ReachState, quarantined string, now time.Time,
) identity.Reach {
	r := identity.Reach{Cluster: cluster, Quarantined: quarantined != "", Reason: quarantined}
	r.State, _ = Reach(votes)
	switch {
	case cluster == rep.cfg.Self.Cluster:
		r.State = identity.ReachSelf
	case r.State == identity.ReachControlPlaneDown:
		r.Reason = "none of its agents is in the mesh pool, but its datapath responds"
	}
	if old := rep.reaches[cluster]; r.State == identity.ReachUnknown && old.State == identity.Reachable {
		r.State = rep.hold(old, now)
	} else {
		delete(rep.unvoted, cluster)
	}
	r.Since = now
	if old := rep.reaches[cluster]; old.State == r.State {
		r.Since = old.Since
	}
	for _, name := range rep.pools.live() {
		f := rep.facts.byNode[name]
		vote, voted := f.Votes[cluster]
		if !f.Speaker || !voted {
			continue
		}
		if r.Votes == nil {
			r.Votes = map[string]bool{}
		}
		r.Votes[name.String()] = vote != identity.Unreachable
		if us := f.RTTs[cluster]; us > 0 && (r.RTT == 0 || float64(us)/1000 < r.RTT) {
			r.RTT = float64(us) / 1000
		}
	}
	return r
}

// snapshot returns the rows, sorted. The caller must not modify the nodes' rows.
func (rep *reporter) snapshot() (rows []identity.Liveness, reaches []identity.Reach) {
	if rep.sorted == nil {
		rep.sorted = slices.Grow(rep.sorted, len(rep.rows))
		for _, name := range slices.SortedFunc(maps.Keys(rep.rows), compareNames) {
			rep.sorted = append(rep.sorted, rep.rows[name])
		}
	}
	for _, cluster := range slices.Sorted(maps.Keys(rep.reaches)) {
		reaches = append(reaches, rep.reaches[cluster])
	}
	return rep.sorted, reaches
}

// forget drops the rows of a cluster.
func (rep *reporter) forget(cluster string) {
	deleteCluster(rep.rows, cluster)
	delete(rep.reaches, cluster)
	delete(rep.unvoted, cluster)
	rep.sorted = nil
	rep.removed = true
}
