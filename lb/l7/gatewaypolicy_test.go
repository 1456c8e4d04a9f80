package l7

import (
	"net/netip"
	"testing"

	"causeway/lb/l7/state"
	"causeway/lb/routing"
	"causeway/policy"
)

// isolate gives the gateway a policy that allows only these rules, in their direction.
func (e *edge) isolate(rules ...policy.Rule) {
	spec := policy.Spec{Gateways: true, Rules: rules}
	spec.Isolates[rules[0].Direction] = true
	all := []*policy.Policy{{Tier: policy.Network, Specs: []policy.Spec{spec}}}

	set := policy.Compile(all, &policy.End{Kind: policy.Gateway}, nil)
	update := &policy.GatewayUpdate{Rules: &policy.GatewayRules{Enforced: set, Blocks: set.Peers}}
	e.feed.apply([]state.Update{{GatewayPolicy: update}})
}

func allowCIDR(d policy.Direction, cidr string) policy.Rule {
	return policy.Rule{Direction: d, Peers: []policy.Peer{{Block: netip.MustParsePrefix(cidr), Outside: true}}}
}

func TestGatewayObeysItsNetworkPolicies(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		e := newEdge(t, nil, plain)
		e.route(routing.KindHTTPRoute, "web", under("/", e.httpService(t, "web", nil, nil)))
		c := clientOf(t, e.address, http2, nil)
		status := func(headers ...string) int { return send(t, c, "GET http://a.test/", headers...).StatusCode }
		const fromOffice = "X-Forwarded-For: 192.0.2.7"
		want(t, "without a policy", status(), 200)

		e.isolate(allowCIDR(policy.Ingress, "192.0.2.0/24"))
		want(t, "another client", status(), 403)
		want(t, "an untrusted header", status(fromOffice), 403)
		e.configure(func(g *routing.Gateway) { g.TrustedHops = 1 })
		want(t, "a trusted header", status(fromOffice), 200)

		// An agent that restarts has no policies at first.
		e.feed.apply([]state.Update{{Reset: true}})
		want(t, "without an agent", status(), 403)

		withToken := allowCIDR(policy.Ingress, "0.0.0.0/0")
		withToken.L7 = &policy.L7{HTTP: []policy.HTTP{{Headers: []policy.Header{{Name: "x-token"}}}}}
		e.isolate(withToken)
		want(t, "against an HTTP rule", status(), 403)
		want(t, "by an HTTP rule", status("X-Token: a"), 200)

		e.isolate(allowCIDR(policy.Egress, "192.0.2.0/24"))
		want(t, "a denied backend", status(), 403)
		e.isolate(allowCIDR(policy.Egress, "127.0.0.0/8"))
		want(t, "an allowed backend", status(), 200)
	})
}

func TestGatewayStreamsObeyItsNetworkPolicies(t *testing.T) {
	e := newEdge(t, nil, routing.Listener{Name: "db", Protocol: routing.TCP})
	e.route(routing.KindTCPRoute, "db", routing.Rule{Backends: []routing.Backend{e.service("echo", backend(t, echo))}})

	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		e.isolate(allowCIDR(d, "192.0.2.0/24"))
		want(t, "denied by "+d.String(), exchangeRaw(t, e.address, "hello"), "")
		e.isolate(allowCIDR(d, "127.0.0.0/8"))
		want(t, "allowed by "+d.String(), sendAndRead(t, dial(t, e.address), "hello"), "hello")
	}
}
