package balance

import (
	"slices"
	"time"

	"causeway/lb"
)

// minStartFraction is the fraction of its share at which an endpoint begins
// slow start.
const minStartFraction = 0.1

// division is how a port's requests are divided.
type division struct {
	lb.Decision
	// shares and cluster have each endpoint's share, and its index in Clusters.
	shares  []float64
	cluster []int
	// starting means that some endpoint with a share is in slow start.
	starting bool
}

// divide lets [lb.Decide] choose among the clusters, and divides each cluster's
// share among its usable endpoints. Those that the Service's trafficDistribution
// excludes get none.
func divide(
	r *lb.Route, all []*Endpoint, usable []bool, own string, near []string, now time.Time,
) division {
	o := &r.Options
	d := division{shares: make([]float64, len(all)), cluster: make([]int, len(all))}
	var candidates []lb.Candidate
	var warmest []float64 // the highest slow start fraction of each candidate
	for i, e := range all {
		row := e.Target()
		at := slices.IndexFunc(candidates, func(c lb.Candidate) bool {
			return c.Cluster == row.Cluster
		})
		if at < 0 {
			at = len(candidates)
			candidates = append(candidates, lb.Candidate{Cluster: row.Cluster, Local: row.Cluster == own})
			warmest = append(warmest, 0)
		}
		d.cluster[i] = at
		candidates[at].Count(row, usable[i], 1)
		if usable[i] {
			d.shares[i] = e.slowStartFraction(o.SlowStart, now)
			candidates[at].Size += d.shares[i]
			warmest[at] = max(warmest[at], d.shares[i])
		} else if !row.Quarantined {
			candidates[at].Unhealthy++
		}
	}

	// A cluster whose endpoints are all new starts slowly itself. Otherwise its first
	// pod would get its whole share.
	holds := orderHolds(o)
	candidates = lb.WithReadiness(candidates, r.Readiness)
	for i := range candidates {
		if c := &candidates[i]; c.Ready > 0 && warmest[i] < 1 && !holds {
			c.Size /= warmest[i]
			c.Withheld = max(c.Withheld, int(100*(1-warmest[i])))
		}
	}

	preference := o.Preference()
	preference.ByRTT = near
	d.Decision = lb.Decide(preference, candidates)

	sizes := make([]float64, len(candidates))
	for i, e := range all {
		if !d.Clusters[d.cluster[i]].Near.Includes(e.Target().Proximity) {
			d.shares[i] = 0
		}
		sizes[d.cluster[i]] += d.shares[i]
	}

	for i := range all {
		if c := &d.Clusters[d.cluster[i]]; d.shares[i] > 0 {
			d.starting = d.starting || (c.Share > 0 && d.shares[i] < 1)
			d.shares[i] *= c.Share / sizes[d.cluster[i]]
		}
	}
	return d
}

// orderHolds reports whether a port has an order without failover by results. That is
// meant to hold.
func orderHolds(o *lb.L7Options) bool { return len(o.Failover) > 0 && o.OutlierFailures == 0 }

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
