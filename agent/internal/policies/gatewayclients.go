package policies

import (
	"context"
	"net/netip"
	"slices"

	"causeway/observe/api"
	"causeway/policy"
)

// This file explains what [policy.GatewayView] decides about a gateway's clients.

func (f *snapshot) selectsGateways() bool {
	return slices.ContainsFunc(f.policies, (*policy.Policy).SelectsGateways)
}

// withGatewayIngress adds the gateway's own ingress rules, if it has any.
func (e *explainer) withGatewayIngress(tr trace, port uint16) trace {
	if !e.snapshot.selectsGateways() {
		return tr
	}

	peer := tr.gatewayClient
	if tr.gatewayNode != nil && peer.Kind == policy.RemoteNode && peer.node == tr.gatewayNode.node {
		peer.Kind, peer.NodeAddresses = policy.Host, e.addressesOfNode(peer.node.Node)
	}

	side := e.gatewayIngress(peer, tr.leg.origin.Address, port, tr.leg.l7Content())
	tr.checks = append(slices.Clip(tr.checks), check{Direction: policy.Ingress, decided: &side})
	return tr
}

// gatewayIngress evaluates a connection from peer, which speaks for the address client.
func (e *explainer) gatewayIngress(peer namedEnd, client netip.Addr, port uint16, said *policy.Said) api.PolicySide {
	decide := func(policies []*policy.Policy) (s api.PolicySide) {
		c := policy.Connection{From: peer.End, To: policy.End{Kind: policy.Gateway}, Protocol: policy.TCP, Port: port, Said: said}
		v := policy.Decide(policies, policy.Ingress, &c)

		if peer.Kind == policy.RemoteNode && peer.node.Cluster != e.cluster { // See policy.PeerNode.
			pod := c
			pod.From = policy.End{Kind: policy.Stranger, Address: peer.Address}
			if asPod := policy.Decide(policies, policy.Ingress, &pod); !asPod.Allowed && asPod.Reason == policy.ByRule {
				v = asPod
			}
		}

		deniesPeer := !v.Allowed && v.Reason == policy.ByRule && peer.Kind != policy.World
		if client != peer.Address && !deniesPeer {
			c.From = policy.End{Kind: policy.World, Address: client}
			v = policy.Decide(policies, policy.Ingress, &c)
		}

		describe(&s, v)
		return s
	}

	enforced := decide(policy.Enforced(e.snapshot.policies))
	if audited := decide(e.snapshot.policies); enforced.Allowed && !audited.Allowed {
		enforced.Audit = audited.Why
	}
	return enforced
}

// ExplainGatewayClient evaluates a connection from peer, which speaks for client, at a
// listener's port on this node. Without addresses, it evaluates an unknown external client.
func (p *Policies) ExplainGatewayClient(
	ctx context.Context, peer, client netip.Addr, port uint16, said *policy.Said,
) api.PolicySide {
	e := p.newExplainer(ctx, p.applied.Load(), "")
	if !peer.IsValid() {
		unknown := netip.IPv4Unspecified()
		external := namedEnd{Kind: policy.World, Address: unknown, Within: policy.Anywhere(unknown)}
		return e.gatewayIngress(external, unknown, port, said)
	}

	from, _ := e.locate(peer.String(), peer.Is6()) // Any address is valid.
	if from.Kind == policy.RemoteNode && from.node == e.self() {
		from.Kind, from.NodeAddresses = policy.Host, e.addressesOfNode(e.node)
	}
	return e.gatewayIngress(from, client, port, said)
}
