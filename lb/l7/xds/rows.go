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
	priority int
	weight   int
	targets  []lb.Target
}

// localities groups backends by cluster, sorted by priority. A client uses the
// first priority that has healthy backends.
func localities(rows *Rows, r *lb.Route, targets []lb.Target) []locality {
	slices.SortFunc(targets, func(a, b lb.Target) int {
		return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Number, b.Number))
	})
	byCluster := map[string][]lb.Target{}
	for _, t := range targets {
		byCluster[t.Cluster] = append(byCluster[t.Cluster], t)
	}
	var out []locality
	d := rows.decide(r, targets)
	// gRPC leaves a priority only if it has no backend, so spillover needs weights.
	spills := !r.Options.MinReady.IsZero()
	for _, c := range d.Clusters {
		l := locality{cluster: c.Cluster, priority: c.Rank, weight: cmp.Or(c.Weight, c.Ready, 1), targets: byCluster[c.Cluster]}
		if spills && c.Share > 0 {
			l.priority, l.weight = -1, c.ScaledShare()
			if c.Ready < len(l.targets) { // Envoy would reduce the weight for these again.
				l.targets = slices.DeleteFunc(l.targets, func(t lb.Target) bool { return t.Quarantined })
			}
		}
		out = append(out, l)
	}
	return withoutGaps(out)
}

func (rows *Rows) decide(r *lb.Route, targets []lb.Target) lb.Decision {
	p := r.Options.Preference()
	if p.Affinity == lb.AffinityNearest {
		p.ByRTT = lb.ByRTT(nil, slices.Sorted(maps.Keys(rows.RTT)), func(c string) time.Duration { return rows.RTT[c] })
	}
	candidates, _ := lb.Candidates(targets)
	for i := range candidates {
		candidates[i].Local = candidates[i].Cluster == rows.Self
	}
	return lb.Decide(p, lb.WithReadiness(candidates, r.Readiness))
}

// withoutGaps sorts localities by priority, and numbers the priorities from 0.
func withoutGaps(all []locality) []locality {
	slices.SortStableFunc(all, func(a, b locality) int { return cmp.Compare(a.priority, b.priority) })
	next, last := -1, -1
	for i := range all {
		if i == 0 || all[i].priority != last {
			next, last = next+1, all[i].priority
		}
		all[i].priority = next
	}
	return all
}
