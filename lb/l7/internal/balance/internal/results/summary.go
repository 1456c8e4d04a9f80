package results

import (
	"slices"
	"strings"
	"time"
)

// FailingCluster describes a cluster that fails requests, for users.
type FailingCluster struct {
	Cluster string
	State   State
	// Stuck means that there is no other cluster to test. AlsoFailing lists those that
	// have failed the test.
	Stuck       bool
	AlsoFailing []string
	// Full lists the clusters that cannot take all of the moved requests.
	Full []string
}

// Summary returns a finding for each failing cluster, sorted by name. If requests have
// moved, it also returns the clusters' recent shares.
func (t *Tracker) Summary(now time.Time) (findings []FailingCluster, shares map[string]float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire(now)

	for _, c := range t.troubled {
		if f, ok := c.finding(now); ok {
			findings = append(findings, f)
		}
	}
	slices.SortFunc(findings, func(a, b FailingCluster) int {
		return strings.Compare(a.Cluster, b.Cluster)
	})

	if !slices.ContainsFunc(findings, func(f FailingCluster) bool { return f.State != Suspected }) {
		return findings, nil
	}

	sum := 0.0
	for _, share := range t.shares {
		sum += share
	}

	shares = map[string]float64{}
	for c, share := range t.shares {
		shares[c.Name] = share / sum
	}
	return findings, shares
}

// finding describes the verdict that has moved requests, or else the first.
func (c *Cluster) finding(now time.Time) (f FailingCluster, found bool) {
	var first *verdict
	for _, v := range c.verdicts {
		if v.state == Suspected && v.isExcused(now) {
			continue
		}
		if first == nil || (v.state != Suspected && first.state != Moved) {
			first = v
		}
	}

	if first == nil {
		return FailingCluster{}, false
	}

	f = FailingCluster{Cluster: c.Name, State: first.state, Stuck: first.stuck}
	for _, other := range first.comparisons {
		if other.failsToo() || (!other.proven && len(other.cluster.verdicts) > 0) {
			f.AlsoFailing = append(f.AlsoFailing, other.cluster.Name)
		}
		if other.proven && other.window.isLimiting(now) {
			f.Full = append(f.Full, other.cluster.Name)
		}
	}

	slices.Sort(f.AlsoFailing)
	slices.Sort(f.Full)
	return f, true
}
