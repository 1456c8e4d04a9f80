package incident

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
)

// sameFaultWithin is how far apart the detections of one fault may be.
const sameFaultWithin = 30 * time.Second

// triage takes causes from a status, from the widest to the narrowest. Each takes the
// problems that it explains out of rest.
type triage struct {
	status *api.Status
	// forCluster leaves this node out of the titles, so that they equal those of other nodes.
	forCluster bool

	rest   []api.Problem
	causes []Cause
	// lost has the clusters of which a cause says that this node reaches none of the nodes.
	lost []string
}

// take removes and returns the problems that match.
func (t *triage) take(match func(api.Problem) bool) (taken []api.Problem) {
	t.rest = slices.DeleteFunc(t.rest, func(p api.Problem) bool {
		if match(p) {
			taken = append(taken, p)
			return true
		}
		return false
	})
	return taken
}

func about(cluster string, ids ...string) func(api.Problem) bool {
	return func(p api.Problem) bool { return p.Cluster == cluster && slices.Contains(ids, p.ID) }
}

func (t *triage) reach(cluster string) identity.Reach {
	for _, r := range t.status.Gossip.Clusters {
		if r.Cluster == cluster {
			return r
		}
	}
	return identity.Reach{}
}

func isDown(n api.NodeLiveness) bool {
	return n.State == identity.NodeSuspect || n.State == identity.NodeDead
}

// cutOff blames this node if it has lost its own cluster and a peer at once. From here, that
// looks like the death of everything else.
func (t *triage) cutOff() {
	s := t.status
	lost := map[string]bool{}
	since := time.Time{}
	for _, n := range s.Gossip.Nodes {
		if n.Here || n.State == identity.NodeLeft {
			continue
		}
		if !isDown(n) && n.Probe != identity.ProbeUnreachable && t.reach(n.Cluster).State != identity.Unreachable {
			return
		}

		lost[n.Cluster] = true
		if isDown(n) && n.Since.After(since) {
			since = n.Since
		}
	}

	// An etcd that responds shows that the network works, and the fault is in the tunnel.
	connected := func(store api.Store) bool { return store.Connected && !store.Local }
	if !lost[s.Cluster] || len(lost) < 2 || slices.ContainsFunc(s.Stores, connected) {
		return
	}

	// A node that has long been dead is no sign that the loss of a peer is this node's fault.
	together := func(r identity.Reach) bool {
		return r.State == identity.Unreachable && r.Since.Sub(since).Abs() < sameFaultWithin
	}
	if !slices.ContainsFunc(s.Gossip.Clusters, together) {
		return
	}

	t.causes = append(t.causes, Cause{
		ID: problem.Unreachable, Title: s.Cluster + "/" + s.Node + " reaches no other node", Since: since,
		Detail: "neither its own cluster nor a peer responds: check its network interface, routes and firewall",
		Next:   []string{"members"},
		Consequences: t.take(func(p api.Problem) bool {
			return p.Cluster != "" || p.ID == problem.Kubernetes || p.ID == problem.Gossip
		}),
	})
	for cluster := range lost {
		t.lost = append(t.lost, cluster)
	}
}

// lostPeer finds a peer that responds to nothing, or only outside the tunnel.
func (t *triage) lostPeer(p *api.Peer) {
	path := t.status.OwnUnreachable(p.Name)
	reach := t.reach(p.Name)
	allLost := path.Count > 0 && path.Count == path.Total
	if slices.Contains(t.lost, p.Name) || !(allLost || (reach.State == identity.Unreachable && !p.Gossip.OK)) {
		return
	}

	consequences := t.take(about(p.Name, problem.Peer, problem.Unreachable, problem.Gossip, problem.FailOpen))
	if len(consequences) == 0 {
		return
	}

	cause := Cause{
		ID: problem.Peer, Title: p.Name + " is unreachable", Since: cmp.Or(p.StateSince, path.Since, reach.Since),
		Detail: path.Cause, Consequences: consequences, Next: []string{"troubleshoot", p.Name},
	}
	if reach.State == identity.Unreachable {
		cause.LostCluster = p.Name
	}

	switch {
	case reach.State != identity.Unreachable && t.forCluster:
		cause.Title += " from some nodes"
	case reach.State != identity.Unreachable:
		cause.Title += " from this node"
	case reach.LinkDown:
		cause.Detail = "the transit link to it is down: check its transit nodes, and the network between the clusters"
	case slices.ContainsFunc(t.status.Stores, func(s api.Store) bool { return s.Cluster == p.Name && !s.Connected }):
		cause.Detail = "neither its nodes nor its etcd respond: check that it is up, and the network between the clusters"
	}
	cause.Detail = cmp.Or(cause.Detail, "its nodes do not respond through the tunnel")

	t.causes = append(t.causes, cause)
	t.lost = append(t.lost, p.Name)
}

// brokenPaths finds the live nodes that this node cannot reach.
func (t *triage) brokenPaths() {
	for _, u := range t.status.Unreachable {
		if slices.Contains(t.lost, u.Cluster) || u.From != t.status.Cluster+"/"+t.status.Node {
			continue
		}
		consequences := t.take(about(u.Cluster, problem.Unreachable, problem.FailOpen))
		if len(consequences) == 0 {
			continue
		}

		cause := Cause{
			ID: problem.Unreachable, Title: u.From + " cannot reach " + nameNodes(u.Cluster, u.Nodes, u.Count),
			Detail: u.Cause, Since: u.Since, Consequences: consequences, Next: []string{"members"},
		}
		if t.forCluster {
			cause.Title = nameNodes(u.Cluster, u.Nodes, u.Count) + " cannot be reached"
		}
		if u.Cluster != t.status.Cluster {
			cause.Next = []string{"troubleshoot", u.Cluster}
		}
		t.causes = append(t.causes, cause)
	}
}

// nameNodes names one or two of a cluster's nodes, and counts the others.
func nameNodes(cluster string, names []string, count int) string {
	switch {
	case len(names) == 0:
		return fmt.Sprintf("%d nodes of %s", count, cluster)
	case count == 1:
		return cluster + "/" + names[0]
	case count == 2 && len(names) == 2:
		return cluster + "/" + names[0] + " and " + cluster + "/" + names[1]
	}
	return fmt.Sprintf("%s/%s and %d more nodes", cluster, names[0], count-1)
}

// deadNodes makes one cause of each cluster's dead nodes.
func (t *triage) deadNodes() {
	names := map[string][]string{}
	since := map[string]time.Time{}
	var clusters []string
	for _, n := range t.status.Gossip.Nodes {
		if !isDown(n) || slices.Contains(t.lost, n.Cluster) {
			continue
		}
		if names[n.Cluster] == nil {
			clusters = append(clusters, n.Cluster)
		}

		// The latest death comes first. An older one has not caused what is new.
		if died := deathOf(n); died.After(since[n.Cluster]) {
			names[n.Cluster] = slices.Insert(names[n.Cluster], 0, n.Node)
			since[n.Cluster] = died
		} else {
			names[n.Cluster] = append(names[n.Cluster], n.Node)
		}
	}

	for _, cluster := range clusters {
		consequences := t.take(func(p api.Problem) bool { return p.Cluster == cluster && p.Code == problem.CodeNodeDown })
		if len(consequences) == 0 {
			continue
		}
		consequences = append(consequences, t.take(about(cluster, problem.FailOpen))...)

		verb := " is down"
		if len(names[cluster]) > 1 {
			verb = " are down"
		}
		t.causes = append(t.causes, Cause{
			ID: problem.Gossip, Title: nameNodes(cluster, names[cluster], len(names[cluster])) + verb, Since: since[cluster],
			Consequences: consequences, Next: []string{"members"},
		})
	}
}

// deathOf returns when a node stopped responding. Its probes fail, and Services move, some
// seconds before gossip declares it dead.
func deathOf(n api.NodeLiveness) time.Time {
	if n.ProbeFailed.Before(n.Since) && n.Since.Sub(n.ProbeFailed) < sameFaultWithin {
		return n.ProbeFailed
	}
	return n.Since
}

// localEtcd finds that this cluster's etcd does not respond.
func (t *triage) localEtcd() {
	s := t.status
	i := slices.IndexFunc(s.Stores, func(store api.Store) bool { return store.Local && !store.Connected })
	if i < 0 {
		return
	}
	consequences := t.take(about(s.Cluster, problem.Etcd))
	if len(consequences) == 0 {
		return
	}

	// A reader who may not see the outage gets what the problems say in its place.
	detail := cmp.Or(s.Stores[i].Outage, consequences[len(consequences)-1].Message)

	// The controller knows why there is no quorum, which says more than a failed dial.
	reported := t.take(func(p api.Problem) bool { return p.Code == problem.CodeNoQuorum })
	if len(reported) > 0 {
		detail = reported[0].Message
	}
	consequences = slices.Concat(consequences, reported, t.take(t.followsFromLocalEtcd))

	t.causes = append(t.causes, Cause{
		ID: problem.Etcd, Title: "the etcd of " + s.Cluster + " is unreachable", Since: s.Stores[i].LastContact,
		Detail: detail, Consequences: consequences, Next: []string{"troubleshoot"},
	})
}

// followsFromLocalEtcd matches the missing members of this cluster's etcd, and what has
// failed for lack of it.
func (t *triage) followsFromLocalEtcd(p api.Problem) bool {
	return p.ID == problem.EtcdMember || p.Cause == problem.EtcdDown(t.status.Cluster)
}

// troubledPeer finds a peer that is not connected although some of its nodes respond.
func (t *triage) troubledPeer(p *api.Peer) {
	consequences := t.take(about(p.Name, problem.Peer))
	if len(consequences) == 0 || len(p.Why) == 0 {
		t.rest = append(t.rest, consequences...)
		return
	}

	// A peer lists its root cause first.
	cause := Cause{
		ID: problem.Peer, Title: p.Name + " is " + p.State, Detail: p.Why[0], Since: p.StateSince,
		Consequences: consequences, Next: []string{"troubleshoot", p.Name},
	}
	if reach := t.reach(p.Name); reach.State == identity.ReachControlPlaneDown {
		cause.Consequences = append(cause.Consequences, t.take(func(other api.Problem) bool {
			return other.Cluster == p.Name && other.Code == problem.CodeAgentDown
		})...)
		cause.Title = "no agent of " + p.Name + " responds"
		cause.Detail = "its nodes still carry traffic, but changes to its pods do not arrive: check its agents"
	}
	t.causes = append(t.causes, cause)
}
