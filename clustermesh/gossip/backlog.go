package gossip

import "time"

const (
	// maxBacklogBytes limits the waiting deltas of one cluster. Further ones are dropped, as on
	// a network, and recovered by the next push/pull sync.
	maxBacklogBytes = 8 << 20
	// waitingOverhead is roughly the memory of a waiting delta, without its key and value.
	waitingOverhead = 300
	// backlogStep is how many deltas the loop takes before it turns to liveness again, and
	// lets others take the lock. Their signatures take about 2 ms.
	backlogStep = 32
)

// backlog holds the received entries until their signatures are verified. One pod can cause
// thousands, which must not delay the failure detector. Clusters take turns, so that one
// cluster's burst neither delays nor displaces the entries of another.
type backlog struct {
	byCluster map[string]*clusterBacklog
	// turns lists the keys of byCluster, starting with the next.
	turns []string
}

type clusterBacklog struct {
	waiting []waitingDelta
	bytes   int
}

type waitingDelta struct {
	Delta
	via string
	at  time.Time
}

func (w *waitingDelta) size() int {
	return len(w.Key) + len(w.Value) + len(w.Node) + len(w.Signature) + waitingOverhead
}

func (b *backlog) add(w waitingDelta) {
	c := b.byCluster[w.Cluster]
	if c == nil {
		c = &clusterBacklog{}
	}
	if c.bytes+w.size() > maxBacklogBytes {
		return
	}

	if len(c.waiting) == 0 {
		b.byCluster[w.Cluster] = c
		b.turns = append(b.turns, w.Cluster)
	}
	c.waiting = append(c.waiting, w)
	c.bytes += w.size()
}

func (b *backlog) empty() bool { return len(b.turns) == 0 }

func (b *backlog) has(cluster string) bool { return b.byCluster[cluster] != nil }

// take removes the oldest delta of the next cluster. The backlog must not be empty.
func (b *backlog) take() waitingDelta {
	cluster := b.turns[0]
	b.turns = b.turns[1:]

	c := b.byCluster[cluster]
	w := c.waiting[0]
	c.waiting[0] = waitingDelta{}
	c.waiting = c.waiting[1:]
	c.bytes -= w.size()

	if len(c.waiting) == 0 {
		delete(b.byCluster, cluster)
	} else {
		b.turns = append(b.turns, cluster)
	}
	return w
}

// workOnBacklog receives up to backlogStep waiting deltas.
func (g *Gossip) workOnBacklog() {
	for range backlogStep {
		if g.backlog.empty() {
			return
		}
		w := g.backlog.take()
		g.receive(w.Delta, w.via, w.at)
	}
}
