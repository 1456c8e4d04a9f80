package services

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb/routing"
	"causeway/policy"
)

func TestPolicyForGatewaysClosesUDPListeners(t *testing.T) {
	rule := func(action policy.Action, peer policy.Peer, ports ...policy.Port) policy.Rule {
		return policy.Rule{Direction: policy.Ingress, Action: action, Peers: []policy.Peer{peer}, Ports: ports}
	}
	office := policy.Peer{Block: netip.MustParsePrefix("192.0.2.0/24")}
	all := policy.Peer{Any: true}
	udp := policy.Port{Protocol: policy.UDP, First: 53, Last: 53}
	tcp := policy.Port{Protocol: policy.TCP, First: 53, Last: 53}

	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		b, refusals := startDeriver(t, tables, nil)
		udpEdge(t, tables)
		tabletest.Put(t, tables, tables.GatewayRoutes,
			routeTo(routing.KindUDPRoute, "a", onEdge, routing.Backend{ServicePort: shopPort, Weight: 1}))

		for name, c := range map[string]struct {
			rules         []policy.Rule
			audit, served bool
		}{
			"one CIDR":           {rules: []policy.Rule{rule(policy.Allow, office)}},
			"one CIDR, in audit": {rules: []policy.Rule{rule(policy.Allow, office)}, audit: true, served: true},
			"all at TCP":         {rules: []policy.Rule{rule(policy.Allow, all, tcp)}},
			"all at UDP":         {rules: []policy.Rule{rule(policy.Allow, office), rule(policy.Allow, all, udp)}, served: true},
			"all but one CIDR":   {rules: []policy.Rule{rule(policy.Allow, all), rule(policy.Deny, office)}},
		} {
			spec := policy.Spec{Gateways: true, Isolates: [2]bool{policy.Ingress: true}, Rules: c.rules}
			b.SetPolicies([]*policy.Policy{{Tier: policy.Network, Audit: c.audit, Specs: []policy.Spec{spec}}})
			synctest.Wait()

			served := false
			for target := range tables.EachTargetOf(tables.DB.ReadTxn(), edgeService) {
				served = served || !target.Address.IsUnspecified()
			}
			if served != c.served || (len(refusals.List()) == 0) != c.served {
				t.Errorf("%s: the listener has backends: %t, with the rejections %v", name, served, refusals.List())
			}
		}
	})
}
