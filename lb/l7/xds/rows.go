package xds

import (
	"cmp"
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
func localities(rows *Rows, o lb.L7Options, targets []lb.Target) []locality {
	byCluster := map[string][]lb.Target{}
	for _, t := range targets {
		byCluster[t.Cluster] = append(byCluster[t.Cluster], t)
	}
	var out []locality
	for cluster, owner := range byCluster {
		slices.SortFunc(owner, func(a, b lb.Target) int {
			return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Number, b.Number))
		})
		out = append(out, locality{
			cluster: cluster, priority: rank(rows, o, cluster), weight: weight(o, cluster, owner), targets: owner,
		})
	}
	slices.SortFunc(out, func(a, b locality) int {
		return cmp.Or(cmp.Compare(a.priority, b.priority), cmp.Compare(a.cluster, b.cluster))
	})
	next, last := -1, -1
	for i := range out {
		if i == 0 || out[i].priority != last {
			next, last = next+1, out[i].priority
		}
		out[i].priority = next
	}
	return out
}

// rank orders clusters; those of the same rank share the requests.
func rank(rows *Rows, o lb.L7Options, cluster string) int {
	own := cluster == rows.Self
	switch {
	case len(o.Weights) > 0:
		if configuredWeight(o, cluster) > 0 {
			return 0
		}
		return 1
	case len(o.Failover) > 0:
		if i := slices.Index(o.Failover, cluster); i >= 0 {
			return i
		}
		return len(o.Failover)
	case o.Affinity == lb.AffinityLocal && !own, o.Affinity == lb.AffinityRemote && own:
		return 1
	case o.Affinity == lb.AffinityNearest && !own:
		return rttRank(rows, cluster)
	}
	return 0
}

// rttRank returns the number of nearer clusters, including the local one.
// Clusters with an unknown RTT come last.
func rttRank(rows *Rows, cluster string) int {
	rtt, known := rows.RTT[cluster]
	if !known {
		return len(rows.RTT) + 1
	}
	nearer := 1
	for other, r := range rows.RTT {
		if other != cluster && (r < rtt || r == rtt && other < cluster) {
			nearer++
		}
	}
	return nearer
}

// weight returns a cluster's weight within its rank: the configured weight, or
// else its number of usable backends, which gives each backend an equal share.
func weight(o lb.L7Options, cluster string, targets []lb.Target) int {
	if w := configuredWeight(o, cluster); w > 0 {
		return w
	}
	n := 0
	for _, t := range targets {
		if !t.Quarantined {
			n++
		}
	}
	return max(n, 1)
}

func configuredWeight(o lb.L7Options, cluster string) int {
	for _, w := range o.Weights {
		if w.Cluster == cluster {
			return w.Weight
		}
	}
	return 0
}
