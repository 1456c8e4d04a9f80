package manifest

import (
	"cmp"
	"encoding/json"
	"slices"

	"causeway/policy"
)

type networkPeer struct {
	PodSelector       labelSelector `json:"podSelector"`
	NamespaceSelector labelSelector `json:"namespaceSelector"`
	IPBlock           *struct {
		CIDR   string   `json:"cidr"`
		Except []string `json:"except"`
	} `json:"ipBlock"`
}

type networkIngress struct {
	From  []networkPeer `json:"from"`
	Ports []portField   `json:"ports"`
}

type networkEgress struct {
	To    []networkPeer `json:"to"`
	Ports []portField   `json:"ports"`
}

// networkPolicyReader reads a NetworkPolicy.
type networkPolicyReader struct{ *reader }

func (r networkPolicyReader) read(p *policy.Policy, body json.RawMessage) {
	var s struct {
		PodSelector labelSelector     `json:"podSelector"`
		PolicyTypes []string          `json:"policyTypes"`
		Ingress     []json.RawMessage `json:"ingress"`
		Egress      []json.RawMessage `json:"egress"`
	}
	before := len(r.refused)
	d := r.decodeSpec(body, &s)
	spec := policy.Spec{Subject: r.inOwnNamespace(r.selector("spec.podSelector", s.PodSelector))}
	if len(s.PolicyTypes) == 0 {
		spec.Isolates[policy.Ingress], spec.Isolates[policy.Egress] = true, len(s.Egress) > 0
	}
	for i, t := range s.PolicyTypes {
		switch t {
		case "Ingress":
			spec.Isolates[policy.Ingress] = true
		case "Egress":
			spec.Isolates[policy.Egress] = true
		default:
			r.reject(item("spec.policyTypes", i), "%.80q is neither Ingress nor Egress", t)
			d = unreadable
		}
	}
	if d == unreadable {
		spec.Isolates = [2]bool{true, true}
	}
	d = r.since(before) // This kind has no deny rules that could have been missed.
	if spec.Isolates[policy.Ingress] {
		spec.Rules = rules(r.reader, "spec.ingress", policy.Ingress, s.Ingress, func(rule *policy.Rule, in *networkIngress) []policy.Rule {
			return r.networkRule(*rule, ".from", in.From, in.Ports)
		})
	}
	if spec.Isolates[policy.Egress] {
		spec.Rules = append(spec.Rules, rules(r.reader, "spec.egress", policy.Egress, s.Egress, func(rule *policy.Rule, out *networkEgress) []policy.Rule {
			return r.networkRule(*rule, ".to", out.To, out.Ports)
		})...)
	}
	p.Specs = []policy.Spec{failClosed("spec", spec, d)}
}

func (r networkPolicyReader) networkRule(
	rule policy.Rule, field string, peers []networkPeer, ports []portField,
) []policy.Rule {
	if len(peers) == 0 {
		rule.Peers = anyPeer
	}
	for i, peer := range peers {
		rule.Peers = append(rule.Peers, r.networkPeer(item(rule.Name+field, i), peer))
	}
	for i, port := range ports {
		port.Protocol = cmp.Or(port.Protocol, "TCP")
		rule.Ports = append(rule.Ports, r.port(item(rule.Name+".ports", i), port))
	}
	return []policy.Rule{rule}
}

func (r networkPolicyReader) networkPeer(at string, p networkPeer) policy.Peer {
	r.one(at, "ipBlock and selectors", p.IPBlock != nil, given(p.PodSelector) || given(p.NamespaceSelector))
	if p.IPBlock != nil {
		return policy.Peer{Block: r.prefix(at+".ipBlock.cidr", p.IPBlock.CIDR), Except: r.prefixes(at+".ipBlock.except", p.IPBlock.Except)}
	}
	pods := r.selector(at+".podSelector", p.PodSelector)
	if !given(p.NamespaceSelector) {
		return policy.Peer{Kind: policy.Pod, Pods: r.inOwnNamespace(pods)}
	}
	return podsOrGateway(pods.And(r.namespaces(at+".namespaceSelector", p.NamespaceSelector)...))
}

// podsOrGateway returns the peer that a selector stands for. A namespace that
// really has policy.EntityLabel gains nothing by it.
func podsOrGateway(s policy.Selector) policy.Peer {
	if len(s) == 1 && !s[0].Not && s[0].Key == policy.NamespaceLabels+policy.EntityLabel && slices.Equal(s[0].Values, []string{string(policy.Gateway)}) {
		return gateway
	}
	return policy.Peer{Kind: policy.Pod, Pods: s}
}
