package lb

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// String returns "east=90,west=10", "east>west", "east>north+west" or the affinity.
func (p Preference) String() string {
	var weights, tiers []string
	for _, w := range p.Weights {
		weights = append(weights, fmt.Sprintf("%s=%d", w.Cluster, w.Weight))
	}
	for _, tier := range p.Tiers {
		if len(tier) > 0 {
			tiers = append(tiers, strings.Join(tier, "+"))
		}
	}
	return cmp.Or(strings.Join(weights, ","), strings.Join(p.Failover, ">"), strings.Join(tiers, ">"), string(p.Affinity))
}

// Reason explains the shares in a short phrase, such as "local affinity".
func (d Decision) Reason() string {
	near := Anywhere
	for _, c := range d.Used() {
		near = narrower(near, c.Near)
	}
	return d.ReasonWithin(near)
}

// ReasonWithin is Reason for a decision among a subset of the backends.
func (d Decision) ReasonWithin(near Near) string {
	used := d.Used()
	if len(used) == 0 {
		return "no ready backend"
	}

	_, reason := d.clustersReason(used)
	switch {
	case near == Anywhere:
		return reason
	case reason == noPreference:
		return string(near) + " backends"
	default:
		return reason + "; " + string(near) + " backends"
	}
}

// Codes of decisions that depart from the preference. Unlike reasons, they stay the
// same across releases.
const (
	// CodeFailover means that the preferred clusters have no ready backend, or fail requests.
	CodeFailover = "failover"
	// CodeSpillover means that they have too few.
	CodeSpillover = "spillover"
	// CodeFailOpen means that all backends are quarantined, and used nevertheless.
	CodeFailOpen = "fail-open"
)

// Code returns [CodeFailover], [CodeSpillover] or "". Programs use it instead of Reason.
func (d Decision) Code() string {
	used := d.Used()
	if len(used) == 0 {
		return ""
	}
	code, _ := d.clustersReason(used)
	return code
}

const noPreference = "all ready backends"

func (d Decision) clustersReason(used []ClusterShare) (code, reason string) {
	p := d.preference
	first := used[0]
	last := used[len(used)-1]

	// Users look up "ready" in Kubernetes, which knows nothing of a proxy's ejections.
	ready := "ready"
	if slices.ContainsFunc(d.Clusters, func(c ClusterShare) bool { return c.Rank < first.Rank && c.Unhealthy > 0 }) {
		ready = "healthy"
	}

	switch {
	case first.Weight > 0:
		return "", d.weightsReason(used)
	case first.Rank != last.Rank:
		return CodeSpillover, "spillover: " + d.shortages(func(c ClusterShare) bool {
			return c.Rank < last.Rank
		})
	case len(p.Failover) > 0 && first.Rank == 0:
		return "", "first in the failover order"
	case first.Rank < len(p.Failover):
		return CodeFailover, "failover: no " + ready + " backend in " + strings.Join(p.Failover[:first.Rank], ", ")
	case first.Rank < len(p.Tiers):
		if skipped := slices.Concat(p.Tiers[:first.Rank]...); len(skipped) > 0 {
			return CodeFailover, "failover: no " + ready + " backend in " + strings.Join(skipped, ", ")
		}
		return "", "preferred clusters"
	case len(p.Weights)+len(p.Failover)+len(p.Tiers) > 0:
		return CodeFailover, "failover: no " + ready + " backend in the preferred clusters"
	case p.Affinity == "" || p.Affinity == AffinityNone:
		return "", noPreference
	case first.Rank == 0:
		return "", string(p.Affinity) + " affinity"
	case p.Affinity == AffinityNearest:
		return CodeFailover, "failover: the one with the lowest RTT"
	}
	return CodeFailover, fmt.Sprintf("failover: no %s %s backend", ready, p.Affinity)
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
		switch p := &d.preference; {
		case !among(c) || c.Total == 0:
		case c.Withheld > 0:
			parts = append(parts, c.Cluster+" is ramping up")
		case c.Unhealthy > 0 && p.Capacity(c.Ready, c.Total) < 1:
			parts = append(parts, fmt.Sprintf("%s has %d of %d healthy",
				c.Cluster, c.Ready, c.Total))
		case c.Ready < p.MinCount:
			parts = append(parts, fmt.Sprintf("%s has %d ready and needs %d",
				c.Cluster, c.Ready, p.MinCount))
		case p.Capacity(c.Ready, c.Total) < 1:
			parts = append(parts, fmt.Sprintf("%s has %d of %d ready", c.Cluster, c.Ready, c.Total))
		}
	}
	return strings.Join(parts, ", ")
}
