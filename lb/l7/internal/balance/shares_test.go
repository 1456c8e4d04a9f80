package balance

import (
	"testing"

	"causeway/lb"
	"causeway/lb/l7/state"
)

func TestUnreadyPodsSpillAndTerminatingOnesDoNot(t *testing.T) {
	b := newBench(func(o *lb.L7Options) { o.Affinity = lb.AffinityLocal }).fill(2, "east", "west")
	leaving := target("east", 2)
	leaving.Terminating = true
	leaving.Quarantined = true
	b.Apply([]state.Update{{Target: leaving}})
	if by, _ := b.picks(t, 1000); by["east"] != 1000 {
		t.Errorf("with a terminating pod: %v", by)
	}
	b.Apply([]state.Update{{Route: &lb.Route{
		Port: web, Options: b.options, Readiness: []lb.Readiness{{Cluster: "east", Unready: 4}},
	}}})
	if by, _ := b.picks(t, 1000); by["east"] < 270 || by["east"] > 290 {
		t.Errorf("with 1 of 5 ready: %v, want 28%% in east", by)
	}
}

func TestRequestsLeaveOnlyAnUnhealthyZone(t *testing.T) {
	b := newBench(nil).fill(2, "east", "west")
	near := target("west", 1)
	near.Proximity = lb.SameZone
	b.Apply([]state.Update{{Target: near}})
	if by, endpoints := b.picks(t, 90); by["west"] != 90 || len(endpoints) != 1 {
		t.Errorf("with a backend in the zone: %v", endpoints)
	}
	for _, e := range b.port().Endpoints() {
		e.SetHealthy(e.Target() != near, "503")
	}
	if by, _ := b.picks(t, 90); by["east"] != 60 {
		t.Errorf("after it has failed: %v", by)
	}
}
