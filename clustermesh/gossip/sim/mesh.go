package sim

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"causeway/clustermesh/gossip"
)

// Parameters of the mesh pool, besides gossip.Timing. They match
// clustermesh/gossip.
const (
	speakersPerCluster = 3 // nodes that are in the mesh pool
	sampleSize         = 5 // nodes of another cluster that a speaker sends echoes to
	// idleStepInterval is the longest time between an idle speaker's steps. Any
	// incoming event, such as a probe response, triggers one.
	idleStepInterval = 100 * time.Millisecond
)

// mesh models clusters that are identical, except that their sizes may differ
// by one node.
type mesh struct {
	nodes, clusters  int
	loss             float64
	delay, meshDelay int // one way within a cluster and between clusters, in steps
	cluster, mesh    gossip.Profile
	timing           gossip.Timing
}

// size returns how many nodes a cluster has.
func (w mesh) size(cluster int) int {
	n := w.nodes / w.clusters
	if cluster < w.nodes%w.clusters {
		n++
	}
	return n
}

func (w mesh) pool(cluster, dead int) poolModel {
	n := w.size(cluster)
	return poolModel{Profile: w.cluster, members: n, live: n - dead, loss: w.loss, delay: w.delay}
}

// forUpdates returns the model for Causeway's own updates.
func (m poolModel) forUpdates() poolModel {
	m.urgent = urgentMembers
	return m
}

func (w mesh) speakers() int { return min(speakersPerCluster, w.nodes/w.clusters) }

func (w mesh) speakerPool(dead int) poolModel {
	n := w.clusters * w.speakers()
	return poolModel{Profile: w.mesh, members: n, live: n - dead, loss: w.loss, delay: w.meshDelay}
}

// nodeDeath is the result of a node in the first cluster failing at step 0.
type nodeDeath struct {
	accused, accusedAll int  // first and last declaration of death in its pool
	verdict             int  // the failure is confirmed
	everywhere          int  // the last node in the mesh learns of it
	missed              bool // gossip alone did not reach every node
}

func (w mesh) killNode(r *rand.Rand) nodeDeath {
	m := w.pool(0, 1)
	a := accuse(r, m, 1)
	d := nodeDeath{accused: a.first(), accusedAll: a.dead.last(), verdict: verdict(r, m, w.timing, a)}
	own := spread(r, m.forUpdates(), []seed{{d.verdict, 1}})
	d.reach(own)
	if w.clusters > 1 {
		w.spreadToPeers(r, own, &d)
	}
	return d
}

func (d *nodeDeath) reach(c *curve) {
	d.everywhere = max(d.everywhere, c.last())
	d.missed = d.missed || len(c.late) > 0
}

// spreadToPeers propagates an update from the first cluster to all nodes of the
// others.
func (w mesh) spreadToPeers(r *rand.Rand, own *curve, d *nodeDeath) {
	k := w.speakers()
	between := spread(r, w.speakerPool(0).forUpdates(), seedsOf(own, distinct(r, k, w.size(0)-1)))
	// The first mesh pool member to learn it is always in the first cluster.
	ranks := r.Perm(w.clusters*k - 1)
	for i := range ranks {
		ranks[i]++
	}
	for c := 1; c < w.clusters; c++ {
		its := ranks[(c-1)*k : c*k]
		d.reach(spread(r, w.pool(c, 0).forUpdates(), seedsOf(between, its)))
	}
}

// seedsOf returns the times at which the members with these ranks learn an
// update, as seeds for another pool that they are also in.
func seedsOf(c *curve, ranks []int) []seed {
	at := make([]int, len(ranks))
	for i, rank := range ranks {
		at[i] = c.at(rank)
	}
	slices.Sort(at)
	return merge(at, at[len(at)-1])
}

// clusterDeath is the result of all nodes in a cluster failing at step 0.
type clusterDeath struct {
	verdict    int // the first other cluster has a majority of speaker votes
	everywhere int // the last node in the other clusters learns of it
}

func (w mesh) killCluster(r *rand.Rand) clusterDeath {
	k := w.speakers()
	m := w.speakerPool(k)
	a := accuse(r, m, k)
	ranks := r.Perm(m.live)
	var d clusterDeath
	for c := 1; c < w.clusters; c++ {
		votes := make([]int, k)
		for i, rank := range ranks[(c-1)*k : c*k] {
			// A speaker sends an echo when it learns of a member's death, or
			// when its own probes go unanswered.
			asked := min(a.dead.at(rank), w.stale(r, m))
			votes[i] = asked + steps(w.timing.ClusterSilence) + r.IntN(steps(stepInterval))
		}
		slices.Sort(votes)
		at := votes[k/2] // more than half have voted
		if c == 1 || at < d.verdict {
			d.verdict = at
		}
		d.everywhere = max(d.everywhere, spread(r, w.pool(c, 0).forUpdates(), []seed{{at, 1}}).last())
	}
	return d
}

// stale returns when a speaker first sends an echo to a cluster that fails at
// step 0, because no member has answered its probes for StaleAfter. If the
// members had not been probed for a long time, echo replies count instead.
func (w mesh) stale(r *rand.Rand, m poolModel) int {
	interval := steps(m.ProbeInterval)
	after := steps(w.timing.StaleAfter(w.clusters - 1))
	look := r.IntN(steps(idleStepInterval))
	ago := r.IntN(interval) + interval*geometric(r, w.answered(m))
	// Replies sent before the failure arrive after it.
	return w.meshDelay - ago%(after+look+2*w.meshDelay) + after + look
}

// answered returns the fraction of a speaker's probes that are answered by
// members of one given other cluster.
func (w mesh) answered(m poolModel) float64 {
	return float64(w.speakers()) / float64(m.members-1) * (1 - w.loss) * (1 - w.loss)
}

// echoes returns the echoes and replies that a speaker sends per second while
// all clusters are healthy. It sends to one node of a cluster whenever no
// member has been probed for StaleAfter, and to its whole sample after a
// loss.
func (w mesh) echoes() float64 {
	m := w.speakerPool(0)
	period := w.timing.StaleAfter(w.clusters-1) + idleStepInterval/2 + 2*time.Duration(w.meshDelay)*step
	turn := w.answered(m)
	often := 0.0                   // often: per answered probe
	for n := 1.0; n <= 1000; n++ { // with 255 clusters, terms are negligible after a few hundred
		often += math.Pow(1-turn, math.Floor(n*float64(period)/float64(m.ProbeInterval)))
	}
	sample := float64(min(sampleSize, w.nodes/w.clusters))
	lost := 1 - (1-w.loss)*(1-w.loss)
	perCluster := often * turn / m.ProbeInterval.Seconds() * (1 + lost*sample)
	answers := perCluster * float64(w.speakers()) / sample * (1 - w.loss)
	return float64(w.clusters-1) * (perCluster + answers)
}
