package policy

import "testing"

func TestTiers(t *testing.T) {
	of := func(name string, tier Tier, priority int, actions ...Action) *Policy {
		spec := Spec{Isolates: [2]bool{Ingress: tier == Network}}
		for _, a := range actions {
			spec.Rules = append(spec.Rules, Rule{Name: "a rule", Direction: Ingress, Action: a, Peers: []Peer{{Kind: Pod}}})
		}
		return &Policy{Ref: Ref{Cluster: "west", Kind: "policy", Name: name}, Tier: tier, Priority: priority, Guest: name == "guest", Specs: []Spec{spec}}
	}
	for _, test := range []struct {
		from     Kind
		policies []*Policy
		want     string
	}{
		{Pod, []*Policy{of("late", Admin, 2, Deny), of("early", Admin, 1, Allow, Deny), of("closed", Network, 0)}, "a rule of policy early allows it"},
		{Pod, []*Policy{of("guest", Admin, 0, Allow), of("own", Admin, 1000, Deny)}, "a rule of policy own denies it"},
		{Pod, []*Policy{of("pass", Admin, 0, Pass, Allow), of("guest", Baseline, 0, Deny)}, "a rule of policy guest of cluster west denies it"},
		{Pod, []*Policy{of("closed", Network, 0), of("base", Baseline, 0, Allow)}, "the pod is isolated by policy closed, and no rule allows it"},
		{Pod, []*Policy{of("a", Network, 0, Allow), of("b", Network, 0, Deny)}, "a rule of policy b denies it"},
		{Stranger, []*Policy{of("a", Admin, 0, Allow), of("b", Baseline, 0, Deny)}, "a rule of policy b denies it"},
		{Host, []*Policy{of("closed", Network, 0)}, "a node always reaches its own pods"},
	} {
		if got := Decide(test.policies, Ingress, &Connection{From: End{Kind: test.from}, To: End{Kind: Pod}}); got.String() != test.want {
			t.Errorf("%v: %s; want: %s", test.policies, got, test.want)
		}
	}
}
