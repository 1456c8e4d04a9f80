package history

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/mod/semver"

	"causeway/identity"
	"causeway/kvstore"
	"causeway/observe/api"
)

// maxVerdictDelay is the longest time between a peer's first lost probes and the verdict of
// gossip. Probes that failed earlier belong to another fault.
const maxVerdictDelay = 15 * time.Second

// observeMesh examines the peers, this cluster, and its nodes. A peer's nodes are in the
// history of that peer.
func (r *Recorder) observeMesh(read statedb.ReadTxn, now time.Time) {
	t := r.cfg.Tables
	self := r.cfg.Self.Cluster
	exists := map[key]bool{}
	observe := func(k key, e api.Event) {
		exists[k] = true
		e.Cluster = self
		e.Peer = k.Peer
		e.Node = k.Node
		if e.Kind != "" {
			r.tracker.observe(k, e, now)
		}
	}

	probed := map[string]probes{}
	for l := range t.Liveness.Objects(read) {
		probed[l.Cluster] = probed[l.Cluster].with(l)
		if l.Cluster == self {
			observe(key{Node: l.Node}, nodeCondition(l))
			observe(key{Node: l.Node, Aspect: aspectDrain}, drainCondition(l.Draining, time.Time{}))
		}
	}

	r.lostPeers = map[string]bool{}
	for reach := range t.Reaches.Objects(read) {
		if reach.Cluster != self {
			e := peerCondition(reach, probed[reach.Cluster])
			r.lostPeers[reach.Cluster] = e.Kind == api.EventPeerLost
			observe(key{Peer: reach.Cluster}, e)
		}
	}

	var drain identity.Drain
	if row, _, ok := t.Drains.Get(read, t.Drains.ByKey(self)); ok {
		drain = row.Object
	}
	observe(key{Aspect: aspectDrain}, drainCondition(drain.Drained, drain.Since))

	versions := map[string]bool{}
	for n := range t.Nodes.Objects(read) {
		if n.Cluster == self {
			versions[n.AgentVersion()] = true
		}
	}
	observe(key{Aspect: aspectVersion}, versionCondition(versions))

	for k := range r.tracker.subjects {
		if k.Service == "" && k.Certificate == "" && k.Aspect != aspectEtcd && !exists[k] {
			r.tracker.forget(k)
		}
	}
}

// observeEtcd examines this node's connection to its cluster's etcd.
func (r *Recorder) observeEtcd(now time.Time) {
	if e := etcdCondition(r.cfg.Etcd()); e.Kind != "" {
		e.Cluster = r.cfg.Self.Cluster
		r.tracker.observe(key{Aspect: aspectEtcd}, e, now)
	}
}

// probes is what this node's own probes have found about a cluster's nodes.
type probes struct {
	// failed has the time at which each unreachable node was found to be so.
	failed []time.Time
	// live counts the nodes that gossip takes to be running, and lost the unreachable ones.
	live, lost int
}

func (p probes) with(l identity.Liveness) probes {
	if !l.ProbeFailed.IsZero() {
		p.failed = append(p.failed, l.ProbeFailed)
	}
	if l.State != identity.NodeAlive && l.State != identity.NodeAgentDown {
		return p
	}

	p.live++
	if !l.ProbeFailed.IsZero() {
		p.lost++
	}
	return p
}

// The conditions below have no Kind if the evidence decides nothing.

func etcdCondition(s kvstore.Status) api.Event {
	switch {
	case s.Connected:
		return api.Event{Kind: api.EventEtcdReturned}
	case s.LastError != "":
		// The error is left out, because peers read the event too.
		return api.Event{Kind: api.EventEtcdLost, At: s.LastContact}
	}
	return api.Event{}
}

func nodeCondition(l identity.Liveness) api.Event {
	switch l.State {
	case identity.NodeSuspect, identity.NodeDead:
		return api.Event{Kind: api.EventNodeLost, At: l.Since}
	case identity.NodeLeft:
		return api.Event{Kind: api.EventNodeLost, At: l.Since, Reason: "it was drained and stopped"}
	case identity.NodeAlive:
		return api.Event{Kind: api.EventNodeReturned}
	}
	return api.Event{}
}

func peerCondition(reach identity.Reach, p probes) api.Event {
	switch {
	case reach.State == identity.Unreachable:
		return api.Event{Kind: api.EventPeerLost, At: OutageStart(reach, p.failed)}
	case reach.State == identity.ReachUnknown:
		return api.Event{}
	case p.lost > 0 && p.lost == p.live:
		// Gossip runs outside the tunnel, so it does not notice a firewall that blocks only that.
		reach.Since = slices.MaxFunc(p.failed, time.Time.Compare)
		return api.Event{Kind: api.EventPeerLost, At: OutageStart(reach, p.failed)}
	}
	return api.Event{Kind: api.EventPeerReturned}
}

// OutageStart returns when an unreachable peer was lost, given when this node's probes to
// its nodes failed. They fail, and Services move, a little before gossip has a verdict.
func OutageStart(reach identity.Reach, probeFailures []time.Time) time.Time {
	start := reach.Since
	for _, failed := range probeFailures {
		if failed.Before(start) && reach.Since.Sub(failed) < maxVerdictDelay {
			start = failed
		}
	}
	return start
}

func drainCondition(drained bool, since time.Time) api.Event {
	if drained {
		return api.Event{Kind: api.EventDrained, At: since}
	}
	return api.Event{Kind: api.EventUndrained, At: since}
}

func versionCondition(versions map[string]bool) api.Event {
	sorted := slices.SortedFunc(maps.Keys(versions), func(a, b string) int {
		return cmp.Or(semver.Compare("v"+a, "v"+b), cmp.Compare(a, b))
	})
	switch len(sorted) {
	case 0:
		return api.Event{}
	case 1:
		return api.Event{Kind: api.EventUpgraded, To: sorted}
	}
	return api.Event{Kind: api.EventUpgrading, To: sorted}
}
