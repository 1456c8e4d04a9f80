package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"causeway/clustermesh/gossip"
)

// Parameters that turn an accusation into a verdict, besides gossip.Timing.
// They match clustermesh/gossip.
const (
	watchers      = 2                     // per node; effectively random, by rendezvous hashing
	stepInterval  = 30 * time.Millisecond // between a busy watcher's steps
	urgentMembers = 16                    // notified at once when a verdict is issued or enters another pool
)

// accusation models how a pool declares failed members dead.
type accusation struct {
	suspected *curve // spread of the suspicion
	dead      *curve // spread of the declaration of death
}

// first returns the step of the first declaration of death, by the first member
// that suspected.
func (a *accusation) first() int { return a.dead.first }

// accuse simulates the failure of some pool members at step 0. m.live must
// exclude them.
func accuse(r *rand.Rand, m poolModel, dead int) *accusation {
	failed := failedProbes(r, m, dead)
	a := &accusation{}
	for i := range failed {
		failed[i].at += steps(m.ProbeInterval) // an indirect or TCP probe may succeed until then
	}
	a.suspected = spread(r, m, failed)
	a.dead = spread(r, m, a.suspected.delayed(steps(m.suspicion())))
	return a
}

// delayed returns the curve as seeds delayed by the given steps, because each
// member's suspicion times out independently.
func (c *curve) delayed(by int) (seeds []seed) {
	before := 0
	for i, known := range c.known {
		if known > before {
			seeds = append(seeds, seed{c.first + i + by, known - before})
			before = known
		}
	}
	return seeds
}

// maxSampledPool is the largest pool for which each member's probes are sampled. For
// larger pools, only the number of probes to dead members is.
const maxSampledPool = 2000

// failedProbes returns the times of the probes to dead members that start a
// suspicion: the first, and those sent before news of its failure has spread.
func failedProbes(r *rand.Rand, m poolModel, dead int) []seed {
	interval := steps(m.ProbeInterval)
	if m.live <= maxSampledPool {
		return merge(firstProbes(r, m, dead, interval), 2*interval)
	}
	var found []seed
	share := float64(dead) / float64(m.members-1)
	for at := 0; len(found) == 0 || at < found[0].at+2*interval; at++ {
		if hits := binomial(r, binomial(r, m.live, 1/float64(interval)), share); hits > 0 {
			found = append(found, seed{at, hits})
		}
	}
	return found
}

// firstProbes returns for each live member when it first probes a dead one.
func firstProbes(r *rand.Rand, m poolModel, dead, interval int) []int {
	out := make([]int, m.live)
	for i := range out {
		wait := probesBefore(r, m.members-1)
		for range dead - 1 {
			wait = min(wait, probesBefore(r, m.members-1))
		}
		out[i] = r.IntN(interval) + wait*interval
	}
	slices.Sort(out)
	return out
}

// probesBefore returns the number of probes that precede the one to a given member.
// The other members are probed in an order that is shuffled after each round.
func probesBefore(r *rand.Rand, others int) int {
	next := r.IntN(others)
	victim := r.IntN(others)
	if victim >= next {
		return victim - next
	}
	return others - next + r.IntN(others)
}

// merge converts ascending steps to seeds, up to window after the first.
func merge(at []int, window int) (seeds []seed) {
	for _, x := range at {
		switch last := len(seeds) - 1; {
		case last >= 0 && x > seeds[0].at+window:
			return seeds
		case last >= 0 && seeds[last].at == x:
			seeds[last].members++
		default:
			seeds = append(seeds, seed{x, 1})
		}
	}
	return seeds
}

// verdict returns the step at which a node's failure is confirmed: the first of
// its watchers has known of the accusation for the required datapath silence,
// and the other has reported no response either.
func verdict(r *rand.Rand, m poolModel, t gossip.Timing, a *accusation) int {
	heard := m.live
	for _, rank := range distinct(r, watchers, m.live) {
		heard = min(heard, rank)
	}
	// The first echo is sent at once, and the last counts as soon as it is sent.
	echoes := time.Duration(t.Echoes-1) * (t.Urgent + stepInterval - 1) / stepInterval * stepInterval
	at := a.dead.at(heard) + steps(max(t.Silence-m.Accused(m.members), echoes)) + r.IntN(steps(stepInterval))
	for m.live > 1 && r.Float64() < m.loss { // the other watcher's report is lost; it sends one per echo
		at += steps(t.Urgent)
	}
	return at
}
