package xds

import (
	"fmt"
	"strings"
	"testing"

	"causeway/lb"
)

// describeLocalities returns "PRIORITY NAME WEIGHT ENDPOINTS" for each locality.
func describeLocalities(r *lb.Route, targets ...lb.Target) string {
	var all []string
	for _, l := range endpointsOf(&Rows{Self: "east"}, r, targets, nil).Endpoints {
		all = append(all, fmt.Sprintf("%d %s %d %d",
			l.Priority, l.Locality.Zone+l.Locality.SubZone, l.LoadBalancingWeight.Value, len(l.LbEndpoints)))
	}
	return strings.Join(all, ", ")
}

func TestSpilloverNeedsAThreshold(t *testing.T) {
	for percent, want := range map[int]string{
		0: "0 east 1 2, 1 west 1 1, 2 north 1 1", 50: "0 east 2000 1, 0 west 8000 1, 1 north 1 1",
	} {
		r := &lb.Route{
			Options:   lb.L7Options{Tiers: [][]string{{"east"}, {"west"}}, MinReady: lb.Threshold{Percent: percent}},
			Readiness: []lb.Readiness{{Cluster: "east", Unready: 8}},
		}
		if got := describeLocalities(r, lb.Target{Cluster: "east"}, lb.Target{Cluster: "east", Quarantined: true},
			lb.Target{Cluster: "west"}, lb.Target{Cluster: "north"}); got != want {
			t.Errorf("min-ready %d%%: got %q, want %q", percent, got, want)
		}
	}
}

func TestOtherZonesComeBeforeTheNextRank(t *testing.T) {
	for affinity, want := range map[lb.Affinity]string{
		lb.AffinityNone:  "0 east 1 1, 0 west 1 1, 1 eastfar 1 1, 1 northfar 1 1",
		lb.AffinityLocal: "0 east 1 1, 1 eastfar 1 1, 2 west 1 1, 3 northfar 1 1",
	} {
		if got := describeLocalities(&lb.Route{Options: lb.L7Options{Affinity: affinity}},
			lb.Target{Cluster: "east", Proximity: lb.SameZone}, lb.Target{Cluster: "east"},
			lb.Target{Cluster: "west", Proximity: lb.SameZone}, lb.Target{Cluster: "north"}); got != want {
			t.Errorf("affinity %s: got %q, want %q", affinity, got, want)
		}
	}
}

func TestStrictOrderSendsOnlyTheActiveCluster(t *testing.T) {
	r := &lb.Route{Options: lb.L7Options{Failover: []string{"east", "west"}, StrictFailover: true}}
	for down, want := range map[bool]string{false: "0 east 1 2", true: "0 west 1 1"} {
		got := describeLocalities(r,
			lb.Target{Cluster: "east", Quarantined: down}, lb.Target{Cluster: "east", Quarantined: true}, lb.Target{Cluster: "west"})
		if got != want {
			t.Errorf("with east down=%t: got %q, want %q", down, got, want)
		}
	}
}
