package policy

import "testing"

func TestWithheldZoneFailsClosed(t *testing.T) {
	in := Is(ZoneLabel, "a")
	notIn := Requirement{Key: ZoneLabel, Values: []string{"a"}, Not: true}
	exists := Requirement{Key: ZoneLabel}

	// The verdicts are for a pod in zone a, in zone b, with a withheld zone, and without one.
	zones := []map[string]string{{ZoneLabel: "a"}, {ZoneLabel: "b"}, {ZoneLabel: Withheld}, nil}
	for _, c := range []struct {
		action  Action
		zone    Requirement
		allowed [4]bool
	}{
		{Deny, in, [4]bool{false, true, false, true}},
		{Deny, notIn, [4]bool{true, false, false, false}},
		{Deny, exists, [4]bool{false, false, false, true}},
		{Allow, in, [4]bool{true, false, false, false}},
		{Allow, notIn, [4]bool{false, true, false, true}},
		{Allow, exists, [4]bool{true, true, true, false}},
	} {
		peer := Peer{Kind: Pod, Pods: Selector{c.zone, Is(ClusterLabel, "west")}}
		written := &Policy{Tier: Network, Specs: []Spec{{
			Isolates: [2]bool{Ingress: c.action == Allow},
			Rules:    []Rule{{Direction: Ingress, Action: c.action, Peers: []Peer{peer}}},
		}}}
		policies := []*Policy{written.Resolve("east", nil)}

		for i, labels := range zones {
			from := End{Kind: Pod, Cluster: "west", Labels: labels}
			got := Decide(policies, Ingress, &Connection{From: from, To: End{Kind: Pod, Cluster: "east"}})
			if got.Allowed != c.allowed[i] {
				t.Errorf("%v %s, from %v: %s", c.action, c.zone, labels, got)
			}
		}
	}
}
