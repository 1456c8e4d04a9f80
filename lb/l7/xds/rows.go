package xds

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"causeway/lb"
)

// Rows holds the node's table rows from which resources are built.
type Rows struct {
	// Self is the node's own cluster, for affinities.
	Self    string
	Routes  []lb.Route
	Targets []lb.Target
	// RTT holds the known RTTs to other clusters, for the "nearest" affinity.
	RTT map[string]time.Duration
	// Distances holds the RTTs from which timeouts are derived.
	Distances Distances
}

// locality holds one cluster's backends for a port. Priorities are contiguous
// from 0, as gRPC requires.
type locality struct {
	cluster  string
	subZone  string
	priority int
	weight   int
	targets  []lb.Target
}

// localities groups backends by cluster, sorted by priority. A client uses the
// first priority that has healthy backends.
//
// Priorities come from the affinity, the failover order or the RTT, and a strict order sends only
// the active cluster. Clusters without a weight get the next priority. With min-ready, all clusters
// in use have priority 0, and their shares as weights. Backends outside the zone have the sub-zone
// "far". Those on a suspected node or in a drained cluster are UNHEALTHY, unless the port has no
// others.
func localities(rows *Rows, r *lb.Route, targets []lb.Target) []locality {
	slices.SortFunc(targets, func(a, b lb.Target) int {
		return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Number, b.Number))
	})
	byCluster := map[string][]lb.Target{}
	for _, t := range targets {
		byCluster[t.Cluster] = append(byCluster[t.Cluster], t)
	}

	var out []locality
	for _, c := range rows.decide(r, targets).Clusters {
		// Clients use a lower priority once their own connections or requests fail.
		if r.Options.StrictFailover && c.Share == 0 {
			continue
		}
		out = append(out, localitiesOf(c, byCluster[c.Cluster], !r.Options.MinReady.IsZero())...)
	}
	return withoutGaps(out)
}

// localitiesOf returns a cluster's locality. The backends that trafficDistribution
// excludes form a second one, which comes before the clusters of the next rank.
func localitiesOf(c lb.ClusterShare, targets []lb.Target, spills bool) []locality {
	ready := c.ReadyIn(c.Near)
	near := locality{cluster: c.Cluster, priority: 2 * c.Rank, weight: cmp.Or(c.Weight, ready, 1)}
	far := locality{
		cluster: c.Cluster, subZone: "far", priority: 2*c.Rank + 1,
		weight: cmp.Or(c.Weight, c.Ready-ready, 1),
	}

	// gRPC leaves a priority only if it has no backend, so spillover needs weights.
	spills = spills && c.Share > 0
	if spills {
		near.priority, near.weight = -1, c.ScaledShare()
	}

	for _, t := range targets {
		switch {
		case t.Quarantined && c.Ready < len(targets) && (spills || c.Near != lb.Anywhere):
			// Envoy would move traffic away for it, on top of the decision.
		case c.Near.Includes(t.Proximity):
			near.targets = append(near.targets, t)
		default:
			far.targets = append(far.targets, t)
		}
	}
	return slices.DeleteFunc([]locality{near, far}, func(l locality) bool {
		return len(l.targets) == 0
	})
}

func (rows *Rows) decide(r *lb.Route, targets []lb.Target) lb.Decision {
	p := r.Options.Preference()
	if p.Affinity == lb.AffinityNearest {
		p.ByRTT = lb.ByRTT(nil, slices.Sorted(maps.Keys(rows.RTT)), func(c string) time.Duration {
			return rows.RTT[c]
		})
	}
	candidates, _ := lb.Candidates(targets)
	for i := range candidates {
		candidates[i].Local = candidates[i].Cluster == rows.Self
	}
	return lb.Decide(p, lb.WithReadiness(candidates, r.Readiness))
}

// withoutGaps sorts localities by priority, and numbers the priorities from 0.
func withoutGaps(all []locality) []locality {
	slices.SortStableFunc(all, func(a, b locality) int {
		return cmp.Compare(a.priority, b.priority)
	})
	next := -1
	last := -1
	for i := range all {
		if i == 0 || all[i].priority != last {
			next++
			last = all[i].priority
		}
		all[i].priority = next
	}
	return all
}
