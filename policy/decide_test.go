package policy

import (
	"net/netip"
	"strings"
	"testing"
)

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
		{Host, []*Policy{of("closed", Network, 0)}, "a node reaches its own pods unless a Cilium rule denies it"},
	} {
		if got := Decide(test.policies, Ingress, &Connection{From: End{Kind: test.from}, To: End{Kind: Pod}}); got.String() != test.want {
			t.Errorf("%v: %s; want: %s", test.policies, got, test.want)
		}
	}
}

// A query and a rule can each identify a server by name or by address.
func TestServerOutsideByNameOrAddress(t *testing.T) {
	block := func(cidr string, except ...netip.Prefix) Peer {
		return Peer{Block: netip.MustParsePrefix(cidr), Except: except}
	}
	name := Named("api.example", false)
	address := End{Kind: World, Address: netip.MustParseAddr("192.0.2.1")}
	for _, test := range []struct {
		rule    Peer
		to      End
		allowed bool
		nearly  string
	}{
		{block("0.0.0.0/0", netip.MustParsePrefix("0.0.0.0/8")), name, true, ""},
		{block("::/0"), Named("api.example", true), true, ""},
		{block("::/0"), name, false, "it allows ::/0"},
		{block("0.0.0.0/1"), name, false, "it allows 0.0.0.0/1"},
		{Peer{Name: "*.example"}, name, true, ""},
		{Peer{Name: "*.example"}, address, false, "once the pod has resolved a matching name"},
	} {
		spec := Spec{Isolates: [2]bool{Egress: true}, Rules: []Rule{{Peers: []Peer{test.rule}}}}
		v := Decide([]*Policy{{Tier: Network, Specs: []Spec{spec}}}, Egress, &Connection{From: End{Kind: Pod}, To: test.to})
		if v.Allowed != test.allowed || (!v.Allowed && !strings.Contains(v.Near[0].Why, test.nearly)) {
			t.Errorf("%s, to %v: %s; nearly: %v", test.rule, test.to, v, v.Near)
		}
	}
}
