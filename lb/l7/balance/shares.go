package balance

import (
	"slices"
	"time"

	"causeway/lb"
)

// overprovisioningFactor is the overprovisioning factor: a level with 72 % healthy
// endpoints still gets all its requests. The value and the spillover to the next
// level follow Envoy ("Priority levels" in its load balancing documentation).
const overprovisioningFactor = 1.4

// minStartFraction is the fraction of its share at which an endpoint begins
// slow start.
const minStartFraction = 0.1

// sharesOf returns each endpoint's unnormalized share of the requests, and
// whether any is in slow start.
func sharesOf(
	o *lb.L7Options, all []*Endpoint, usable []bool, own string, near []string, now time.Time,
) (shares []float64, starting bool) {
	shares = make([]float64, len(all))
	var loads []group
	if len(o.Weights) > 0 {
		loads = weighted(o, all, usable)
	} else {
		loads = spill(levels(o, all, usable, own, near))
	}
	for _, g := range loads {
		if g.load <= 0 {
			continue
		}
		sum := 0.0
		for _, i := range g.usable {
			s, more := all[i].slowStartFraction(o.SlowStart, now)
			shares[i] = s
			starting = starting || more
			sum += s
		}
		for _, i := range g.usable {
			shares[i] *= g.load / sum
		}
	}
	return shares, starting
}

// group is a set of endpoints and their combined share of the requests.
type group struct {
	members int
	// usable holds the indexes of the usable endpoints.
	usable []int
	weight float64
	load   float64
}

func (g *group) add(i int, usable bool) {
	g.members++
	if usable {
		g.usable = append(g.usable, i)
	}
}

// capacity returns the fraction of its requests that the group can serve, at most 1.
func (g *group) capacity() float64 {
	if g.members == 0 {
		return 0
	}
	return min(1, overprovisioningFactor*float64(len(g.usable))/float64(g.members))
}

// spill gives each level as much of the remaining load as it can serve.
func spill(levels []group) []group {
	left, given := 1.0, 0.0
	for i := range levels {
		levels[i].load = min(left, levels[i].capacity())
		left -= levels[i].load
		given += levels[i].load
	}
	if given > 0 {
		for i := range levels {
			levels[i].load /= given
		}
	}
	return levels
}

// levels groups endpoints by their cluster's priority.
func levels(o *lb.L7Options, all []*Endpoint, usable []bool, own string, near []string) []group {
	order := func(*lb.Target) int { return 0 }
	switch {
	case len(o.Failover) > 0:
		order = func(t *lb.Target) int { return indexOf(o.Failover, t.Cluster) }
	case o.Affinity == lb.AffinityLocal:
		order = func(t *lb.Target) int { return indexOf([]string{own}, t.Cluster) }
	case o.Affinity == lb.AffinityRemote:
		order = func(t *lb.Target) int { return 1 - indexOf([]string{own}, t.Cluster) }
	case o.Affinity == lb.AffinityNearest:
		order = func(t *lb.Target) int { return indexOf(near, t.Cluster) }
	}
	var list []group
	for i, e := range all {
		row := e.row.Load()
		if row.Drained && !usable[i] {
			continue // It is not a failure, so the level need not spill over.
		}
		at := order(row)
		for len(list) <= at {
			list = append(list, group{})
		}
		list[at].add(i, usable[i])
	}
	return list
}

// indexOf returns the index of s, or len(list) if it is absent.
func indexOf(list []string, s string) int {
	if i := slices.Index(list, s); i >= 0 {
		return i
	}
	return len(list)
}

// weighted divides the load by cluster weight, scaled by each cluster's capacity.
// The other clusters absorb any shortfall in proportion to their weights. Clusters
// without a weight are used only if no weighted cluster has a usable endpoint.
func weighted(o *lb.L7Options, all []*Endpoint, usable []bool) []group {
	groups := make([]group, len(o.Weights)+1)
	for i, w := range o.Weights {
		groups[i].weight = float64(w.Weight)
	}
	rest := len(o.Weights)
	for i, e := range all {
		at := slices.IndexFunc(o.Weights, func(w lb.ClusterWeight) bool {
			return w.Cluster == e.row.Load().Cluster && w.Weight > 0
		})
		if at < 0 {
			at = rest
		}
		groups[at].add(i, usable[i])
	}
	sum := 0.0
	for i := range groups {
		groups[i].load = groups[i].weight * groups[i].capacity()
		sum += groups[i].load
	}
	if sum == 0 {
		groups[rest].load = groups[rest].capacity()
		sum = groups[rest].load
	}
	if sum > 0 {
		for i := range groups {
			groups[i].load /= sum
		}
	}
	return groups
}

func clustersOf(all []*Endpoint) []string {
	var list []string
	for _, e := range all {
		if c := e.row.Load().Cluster; !slices.Contains(list, c) {
			list = append(list, c)
		}
	}
	slices.Sort(list)
	return list
}
