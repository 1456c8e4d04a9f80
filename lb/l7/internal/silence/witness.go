package silence

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"causeway/lb/l7/internal/balance"
)

const (
	// maxWitnesses is the number of paths that a round of probes adds to the overdue one.
	maxWitnesses = 3
	// measuredTime is how long a probe's RTT counts. It may have met a passing queue.
	measuredTime = 5 * time.Second
	// pruneSlack keeps a small cluster's nodes from being pruned for every new one.
	pruneSlack = 16
)

// heard is the last time at which a packet is known to have come from a place.
type heard struct{ at atomic.Int64 }

// note writes once per tick, however many connections share h. Concurrent updates may get
// lost, which costs at most a probe.
func (h *heard) note(at time.Duration) {
	if int64(at) > h.at.Load() {
		h.at.Store(int64(at))
	}
}

func (h *heard) since(t time.Duration) bool { return h.at.Load() >= int64(t) }

type cluster struct {
	heard heard
	// Watch.mu guards nodes, and pruneAt, the size at which unused ones are deleted.
	nodes   map[string]*node
	pruneAt int
}

type node struct {
	heard heard
	// cluster is nil for the proxy's own node, and for backends on no known node. Only
	// their paths can be silent, and their answers prove nothing about the others.
	cluster *cluster
	// witnesses are paths that have worked, oldest first. Watch.mu guards them.
	witnesses []balance.Path
	// measured is the RTT of the last answered probe. Run owns both.
	measured, measuredAt time.Duration
}

func (n *node) hear(at time.Duration) {
	n.heard.note(at)
	if n.cluster != nil {
		n.cluster.heard.note(at)
	}
}

// rtt returns the RTT of one of the node's paths, as far as it is known.
func (n *node) rtt(path balance.Path, now time.Duration) time.Duration {
	if now-n.measuredAt > measuredTime {
		return path.Endpoint.RTT()
	}
	return max(path.Endpoint.RTT(), n.measured)
}

func (w *Watch) nodeOf(path balance.Path) *node {
	target := path.Endpoint.Target()
	self := w.table.Self()
	w.mu.Lock()
	defer w.mu.Unlock()

	c := w.clusters[target.Cluster]
	if c == nil {
		c = &cluster{nodes: map[string]*node{}}
		w.clusters[target.Cluster] = c
	}

	if n := c.nodes[target.Node]; n != nil {
		return n
	}

	if len(c.nodes) >= c.pruneAt {
		maps.DeleteFunc(c.nodes, func(_ string, n *node) bool { return n.isUnused() })
		c.pruneAt = 2*len(c.nodes) + pruneSlack
	}

	n := new(node)
	if target.Node != "" && (target.Cluster != self.Cluster || target.Node != self.Node) {
		n.cluster = c
	}
	c.nodes[target.Node] = n
	return n
}

// isUnused reports whether all backends that the node is known for are gone.
func (n *node) isUnused() bool {
	return len(n.witnesses) > 0 && !slices.ContainsFunc(n.witnesses, exists)
}

// addWitness records a path that works. It keeps those of different identities, because a
// new policy may block all paths of one.
func (w *Watch) addWitness(n *node, path balance.Path) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if slices.Contains(n.witnesses, path) {
		return
	}

	n.witnesses = slices.DeleteFunc(n.witnesses, func(p balance.Path) bool { return !exists(p) })
	if len(n.witnesses) > maxWitnesses {
		oldest := max(0, slices.IndexFunc(n.witnesses, func(p balance.Path) bool {
			return p.Identity == path.Identity
		}))
		n.witnesses = slices.Delete(n.witnesses, oldest, oldest+1)
	}
	n.witnesses = append(n.witnesses, path)
}

// exists is false for a removed backend, whose IP may belong to another pod by now.
func exists(p balance.Path) bool {
	select {
	case <-p.Endpoint.Removed():
		return false
	case <-p.Endpoint.Port().Gone():
		return false
	default:
		return true
	}
}

// inService is false once the failure detector has taken over.
func inService(p balance.Path) bool { return exists(p) && !p.Endpoint.Target().NodeDown }

// witnesses returns other paths that should answer if an inquiry's node or cluster is alive.
// Those of a cluster are each on a different node.
func (w *Watch) witnesses(q *inquiry) (paths []balance.Path) {
	self := w.table.Self()
	cause := q.cause.Place()
	add := func(p balance.Path) {
		at := p.Place()
		repeats := func(other balance.Path) bool {
			return other.Place() == at || (q.isCluster() && other.Place().Node == at.Node)
		}
		within := at.Cluster == cause.Cluster && at.Node == cause.Node
		if q.isCluster() {
			own := at.Cluster == self.Cluster && at.Node == self.Node
			within = at.Cluster == cause.Cluster && at.Node != "" && !own
		}
		if within && len(paths) < maxWitnesses && inService(p) && !repeats(q.cause) && !slices.ContainsFunc(paths, repeats) {
			paths = append(paths, p)
		}
	}

	w.mu.Lock()
	nodes := slices.Values([]*node{q.node})
	if q.isCluster() {
		nodes = maps.Values(q.node.cluster.nodes) // in random order
	}

	for n := range nodes {
		for _, p := range n.witnesses {
			if p.Identity != cause.Identity {
				add(p)
			}
		}
		for _, p := range n.witnesses {
			add(p)
		}
		if len(paths) == maxWitnesses {
			break
		}
	}
	w.mu.Unlock()

	// The Service's other backends stand in where little has been used yet.
	siblings := q.cause.Endpoint.Port().Endpoints()
	start := rand.IntN(len(siblings) + 1)
	for i := 0; i < len(siblings) && len(paths) < maxWitnesses; i++ {
		add(balance.Path{Endpoint: siblings[(start+i)%len(siblings)], Identity: cause.Identity})
	}
	return paths
}
