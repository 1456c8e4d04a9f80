package lb

import (
	"cmp"
	"slices"
)

// DefaultMinReady is the [Preference.MinReady] of the L7 proxy, about 72 %. It
// follows Envoy's overprovisioning factor ("Priority levels" in its load
// balancing documentation).
const DefaultMinReady = 1 / 1.4

// Preference holds the settings by which a service chooses among clusters.
type Preference struct {
	// At most one of Affinity, Weights, Failover and Tiers is set; see [L7Options].
	Affinity Affinity
	Weights  []ClusterWeight
	Failover []string
	Tiers    [][]string
	// ByRTT orders the peers for AffinityNearest. Unlisted ones come last.
	ByRTT []string
	// MinReady is the fraction of ready backends below which clusters keep only
	// a proportional part of their traffic. With 0, one ready backend is enough.
	MinReady float64
	// MinCount is the same as a number of backends.
	MinCount int
}

// Preference returns how requests choose among clusters, without ByRTT.
func (o *L7Options) Preference() Preference {
	p := Preference{
		Affinity: o.Affinity, Weights: o.Weights, Failover: o.Failover, Tiers: o.Tiers,
		MinReady: DefaultMinReady,
	}
	if !o.MinReady.IsZero() {
		o.MinReady.applyTo(&p)
	}
	if o.StrictFailover {
		p.MinReady = 0
	}
	return p
}

// Candidate is a cluster that has backends of a port.
type Candidate struct {
	Cluster string
	Local   bool
	// Ready of its Total backends can take traffic.
	Ready, Total int
	// InZone and OnNode count the ready ones with at least that [Target.Proximity].
	InZone, OnNode int
	// Size divides traffic among clusters that have the same rank and no
	// weight. With 0 it is Ready, which gives each backend an equal share.
	Size float64
	// Withheld reduces the share by a percentage below 100; see [Ramp].
	Withheld int
	// Unhealthy counts the backends that a proxy does not use, although their pods are
	// ready. It affects only the reason.
	Unhealthy int
}

// Count adds n targets, which are ready or not; n may be negative. A drain or a
// rollout is no failure, so what they take out of service is not part of Total.
func (c *Candidate) Count(t *Target, ready bool, n int) {
	switch {
	case ready:
		c.Ready += n
		c.Total += n
		if SameZone.Includes(t.Proximity) {
			c.InZone += n
		}
		if t.Proximity == SameNode {
			c.OnNode += n
		}
	case !t.Drained && !t.Terminating:
		c.Total += n
	}
}

// Candidates counts a port's targets by cluster, sorted by name. As in the
// datapath, quarantined ones are ready if there are no others: it fails open.
func Candidates(targets []Target) (all []Candidate, failsOpen bool) {
	failsOpen = len(targets) > 0 && !slices.ContainsFunc(targets, func(t Target) bool {
		return !t.Quarantined
	})
	for i := range targets {
		t := &targets[i]
		CandidateOf(&all, t).Count(t, failsOpen || !t.Quarantined, 1)
	}
	return all, failsOpen
}

// CandidateOf finds or inserts a target's cluster in a list that is sorted by name.
func CandidateOf(all *[]Candidate, t *Target) *Candidate {
	i, found := slices.BinarySearchFunc(*all, t.Cluster, func(c Candidate, name string) int {
		return cmp.Compare(c.Cluster, name)
	})
	if !found {
		*all = slices.Insert(*all, i, Candidate{Cluster: t.Cluster, Local: t.Local})
	}
	return &(*all)[i]
}

// ClusterShare is a cluster's part in a [Decision].
type ClusterShare struct {
	Candidate
	// Rank orders the clusters by preference, lowest first. It may have gaps,
	// and does not depend on readiness.
	Rank int
	// Weight is the configured one, or 0.
	Weight int
	// Share is the cluster's fraction of the traffic.
	Share float64
	// Near is the subset of its ready backends that gets its traffic. The subset
	// is empty if another cluster of the same rank has nearer ones.
	Near Near
}

// Decision is the result of [Decide].
type Decision struct {
	// Clusters has the candidates in their order. The shares add up to 1, unless
	// no backend is ready.
	Clusters   []ClusterShare
	preference Preference
}

// Decide divides a port's traffic among clusters. The L7 proxy, xDS, global DNS
// and the reports all use it. The datapath gets the result as a [Split].
func Decide(p Preference, candidates []Candidate) Decision {
	d := Decision{Clusters: make([]ClusterShare, len(candidates)), preference: p}
	byRank := make([]*ClusterShare, len(candidates))
	for i, c := range candidates {
		byRank[i] = &d.Clusters[i]
		d.Clusters[i].Candidate = c
		d.Clusters[i].Rank, d.Clusters[i].Weight = p.rank(c)
	}
	slices.SortStableFunc(byRank, func(a, b *ClusterShare) int {
		return cmp.Compare(a.Rank, b.Rank)
	})

	// Each rank takes what it can serve, and leaves the rest to the next. left is a
	// fraction of all traffic, and less than 1e-9 is a rounding error.
	left := 1.0
	for len(byRank) > 0 {
		n := 1
		for n < len(byRank) && byRank[n].Rank == byRank[0].Rank {
			n++
		}
		narrow(byRank[:n])
		if left > 1e-9 {
			left -= p.fill(byRank[:n], left)
		}
		byRank = byRank[n:]
	}

	if left < 1 {
		// If all ranks together are short of backends, each takes more.
		for i := range d.Clusters {
			d.Clusters[i].Share /= 1 - left
		}
	}
	return d
}

// Ranked returns the clusters in the order of preference.
func (d Decision) Ranked() []ClusterShare {
	return slices.SortedStableFunc(slices.Values(d.Clusters), func(a, b ClusterShare) int {
		return cmp.Compare(a.Rank, b.Rank)
	})
}

// Used is Ranked without the clusters that get no traffic.
func (d Decision) Used() []ClusterShare {
	return slices.DeleteFunc(d.Ranked(), func(c ClusterShare) bool { return c.Share == 0 })
}

// rank returns a cluster's rank, and its configured weight.
func (p *Preference) rank(c Candidate) (rank, weight int) {
	position := func(order []string) int {
		if i := slices.Index(order, c.Cluster); i >= 0 {
			return i
		}
		return len(order)
	}
	switch {
	case len(p.Weights) > 0:
		for _, w := range p.Weights {
			if w.Cluster == c.Cluster && w.Weight > 0 {
				return 0, w.Weight
			}
		}
		return 1, 0
	case len(p.Failover) > 0:
		return position(p.Failover), 0
	case len(p.Tiers) > 0:
		for i, tier := range p.Tiers {
			if slices.Contains(tier, c.Cluster) {
				return i, 0
			}
		}
		return len(p.Tiers), 0
	case p.Affinity == AffinityLocal && !c.Local, p.Affinity == AffinityRemote && c.Local:
		return 1, 0
	case p.Affinity == AffinityNearest && !c.Local:
		return 1 + position(p.ByRTT), 0
	}
	return 0, 0
}

// fill gives the clusters of one rank as much of the remaining traffic as they
// can serve, and returns how much that is. Weighted clusters take over from one
// another, and pass nothing on while one has a ready backend.
func (p *Preference) fill(level []*ClusterShare, left float64) (taken float64) {
	var sum, ramped float64
	var ready, total int
	for _, c := range level {
		ready += c.Ready
		total += max(c.Ready, c.Total)
		if c.Weight > 0 {
			c.Share = float64(c.Weight) * p.Capacity(c.Ready, c.Total)
		} else if c.Ready > 0 {
			nearPart := float64(c.ReadyIn(c.Near)) / float64(c.Ready)
			c.Share = cmp.Or(c.Size, float64(c.Ready)) * nearPart
		}
		if c.Ready > 0 {
			part := 1 - float64(c.Withheld)/100
			c.Share *= part
			ramped = max(ramped, part)
		}
		sum += c.Share
	}

	if sum == 0 {
		return 0
	}

	taken = left
	if level[0].Weight == 0 {
		taken = min(left, ramped*p.Capacity(ready, total))
	}

	// So far the shares are relative weights. Scale them to add up to taken.
	for _, c := range level {
		c.Share *= taken / sum
	}
	return taken
}

// Capacity returns the fraction of their traffic that backends can serve.
func (p *Preference) Capacity(ready, total int) float64 {
	if ready == 0 {
		return 0
	}
	return float64(ready) / max(float64(ready), p.MinReady*float64(total), float64(p.MinCount))
}
