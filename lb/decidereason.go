package lb

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Reason explains the shares in a short phrase, such as "local affinity".
func (d Decision) Reason() string {
	used := slices.DeleteFunc(slices.Clone(d.Clusters), func(c ClusterShare) bool { return c.Share == 0 })
	if len(used) == 0 {
		return "no ready backend"
	}
	slices.SortStableFunc(used, func(a, b ClusterShare) int { return cmp.Compare(a.Rank, b.Rank) })
	p, first, last := d.preference, used[0], used[len(used)-1]
	switch {
	case first.Weight > 0:
		return d.weightsReason(used)
	case first.Rank != last.Rank:
		return "spillover: " + d.shortages(func(c ClusterShare) bool { return c.Rank < last.Rank })
	case len(p.Failover) > 0 && first.Rank == 0:
		return "first in the failover order"
	case first.Rank < len(p.Failover):
		return "failover: no ready backend in " + strings.Join(p.Failover[:first.Rank], ", ")
	case len(p.Weights)+len(p.Failover) > 0:
		return "failover: no ready backend in the preferred clusters"
	case p.Affinity == "" || p.Affinity == AffinityNone:
		return "all ready backends"
	case first.Rank == 0:
		return string(p.Affinity) + " affinity"
	case p.Affinity == AffinityNearest:
		return "failover: the one with the lowest RTT"
	}
	return fmt.Sprintf("failover: no ready %s backend", p.Affinity)
}

func (d Decision) weightsReason(used []ClusterShare) string {
	weights := make([]string, len(used))
	for i, c := range used {
		weights[i] = fmt.Sprintf("%s=%d", c.Cluster, c.Weight)
	}
	reason := "weights " + strings.Join(weights, ", ")
	if short := d.shortages(func(c ClusterShare) bool { return c.Share > 0 }); short != "" && len(used) > 1 {
		reason += "; " + short
	}
	return reason
}

// shortages describes those of some clusters that have too few ready backends.
func (d Decision) shortages(among func(ClusterShare) bool) string {
	var parts []string
	for _, c := range d.Clusters {
		if among(c) && c.Total > 0 && d.preference.capacity(c.Ready, c.Total) < 1 {
			parts = append(parts, fmt.Sprintf("%s has %d of %d ready", c.Cluster, c.Ready, c.Total))
		}
	}
	return strings.Join(parts, ", ")
}
