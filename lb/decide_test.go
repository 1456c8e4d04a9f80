package lb

import (
	"fmt"
	"strings"
	"testing"
)

func TestDecide(t *testing.T) {
	local := Preference{Affinity: AffinityLocal}
	spills := Preference{Affinity: AffinityLocal, MinReady: 0.7}
	order := Preference{Failover: []string{"west", "east"}}
	weights := Preference{Weights: []ClusterWeight{{"east", 90}, {"north", 0}, {"west", 10}}, MinReady: 0.5}
	nearest := Preference{Affinity: AffinityNearest, ByRTT: []string{"north", "west"}}
	tiers := Preference{Tiers: [][]string{{"east"}, {"north", "west"}}}
	for _, c := range []struct {
		preference Preference
		ready      string // in east, which is local, west and north
		want       string
	}{
		{Preference{}, "1/9 3/3", "25 75: all ready backends"},
		{Preference{}, "0/2 0/0", "0 0: no ready backend"},
		{local, "1/10 5/5", "100 0: local affinity"},
		{local, "0/10 3/3 1/1", "0 75 25: failover: no ready local backend"},
		{spills, "7/10 5/5", "100 0: local affinity"},
		{spills, "1/10 5/5", "14 86: spillover: east has 1 of 10 ready"},
		{spills, "1/10 3/10", "25 75: spillover: east has 1 of 10 ready"},
		{spills, "1/10 0/10", "100 0: local affinity"},
		{Preference{Affinity: AffinityRemote}, "5/5 1/1 1/1", "0 50 50: remote affinity"},
		{Preference{Failover: []string{"east"}, MinCount: 8}, "2/2 9/9", "25 75: spillover: east has 2 ready and needs 8"},
		{order, "1/1 1/9 1/1", "0 100 0: first in the failover order"},
		{order, "1/1 0/9 1/1", "100 0 0: failover: no ready backend in west"},
		{order, "0/1 0/9 1/1", "0 0 100: failover: no ready backend in the preferred clusters"},
		{weights, "1/1 9/9 1/1", "90 10 0: weights east=90, west=10"},
		{weights, "1/18 1/1 1/1", "50 50 0: weights east=90, west=10; east has 1 of 18 ready"},
		{weights, "0/1 0/1 1/1", "0 0 100: failover: no ready backend in the preferred clusters"},
		{tiers, "1/9 1/1 1/1", "100 0 0: preferred clusters"},
		{tiers, "0/9 3/3 1/1", "0 75 25: failover: no ready backend in east"},
		{nearest, "1/1 1/1 1/1", "100 0 0: nearest affinity"},
		{nearest, "0/1 1/1 1/1", "0 0 100: failover: the one with the lowest RTT"},
	} {
		var candidates []Candidate
		for i, counts := range strings.Fields(c.ready) {
			candidate := Candidate{Cluster: []string{"east", "west", "north"}[i], Local: i == 0}
			fmt.Sscanf(counts, "%d/%d", &candidate.Ready, &candidate.Total)
			candidates = append(candidates, candidate)
		}
		d := Decide(c.preference, candidates)
		var shares []string
		for _, s := range d.Clusters {
			shares = append(shares, fmt.Sprintf("%.0f", 100*s.Share))
		}
		if got := strings.Join(shares, " ") + ": " + d.Reason(); got != c.want {
			t.Errorf("%+v with %s: got %q, want %q", c.preference, c.ready, got, c.want)
		}
	}
}
