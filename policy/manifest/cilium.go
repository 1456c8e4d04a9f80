package manifest

import (
	"encoding/json"
	"slices"

	"causeway/policy"
)

type ciliumSpec struct {
	EndpointSelector  labelSelector     `json:"endpointSelector"`
	NodeSelector      labelSelector     `json:"nodeSelector"`
	Ingress           []json.RawMessage `json:"ingress"`
	IngressDeny       []json.RawMessage `json:"ingressDeny"`
	Egress            []json.RawMessage `json:"egress"`
	EgressDeny        []json.RawMessage `json:"egressDeny"`
	EnableDefaultDeny struct {
		Ingress *bool `json:"ingress"`
		Egress  *bool `json:"egress"`
	} `json:"enableDefaultDeny"`
	// These are notes for people.
	Description string          `json:"description"`
	Labels      json.RawMessage `json:"labels"`
	Log         json.RawMessage `json:"log"`
}

// ciliumRule is what rules of both directions have.
type ciliumRule struct {
	ToPorts        []ciliumPorts `json:"toPorts"`
	ICMPs          []ciliumICMP  `json:"icmps"`
	Authentication *struct {
		Mode string `json:"mode"`
	} `json:"authentication"`
}

type ciliumIngress struct {
	ciliumRule
	ciliumFrom
}

type ciliumEgress struct {
	ciliumRule
	ciliumTo
}

func (r *reader) cilium(p *policy.Policy, body json.RawMessage) {
	var o struct {
		Spec  json.RawMessage   `json:"spec"`
		Specs []json.RawMessage `json:"specs"`
	}
	r.decode("", body, &o)
	if given(o.Spec) || len(o.Specs) == 0 {
		p.Specs = append(p.Specs, r.ciliumSpec("spec", o.Spec))
	}
	for i, text := range o.Specs {
		p.Specs = append(p.Specs, r.ciliumSpec(item("specs", i), text))
	}
}

func (r *reader) ciliumSpec(at string, text json.RawMessage) (spec policy.Spec) {
	var s ciliumSpec
	before := len(r.refused)
	if r.decode(at, text, &s); !given(s.EndpointSelector) && !given(s.NodeSelector) {
		if len(r.refused) == before {
			r.refuse(at+".endpointSelector", "it is missing; {} selects all pods")
		}
		return policy.Spec{Subject: nobody()}
	}
	if given(s.NodeSelector) {
		spec = r.nodes(at, s)
	}
	if given(s.EndpointSelector) {
		spec.Subject = r.here(r.withoutSources(at+".endpointSelector", r.selector(at+".endpointSelector", s.EndpointSelector)))
	}
	checked := func(rules []policy.Rule) []policy.Rule {
		if spec.Nodes != nil {
			r.ofNode(rules)
		}
		return rules
	}
	isolates := func(said *bool, rules int) bool { return said == nil && rules > 0 || said != nil && *said }
	in, out := len(s.Ingress)+len(s.IngressDeny), len(s.Egress)+len(s.EgressDeny)
	spec.Isolates[policy.Ingress], spec.Isolates[policy.Egress] = isolates(s.EnableDefaultDeny.Ingress, in), isolates(s.EnableDefaultDeny.Egress, out)
	if in+out == 0 {
		r.refuse(at, "it has no rule; ingress: [{}] isolates, and allows nothing")
	}
	ingress := func(field string, list []json.RawMessage, action policy.Action) []policy.Rule {
		return rules(r, at+field, policy.Ingress, list, func(rule *policy.Rule, in *ciliumIngress) []policy.Rule {
			rule.Action = action
			return checked(r.ciliumRule(*rule, in.ciliumRule, ".from", ciliumTo(in.ciliumFrom)))
		})
	}
	egress := func(field string, list []json.RawMessage, action policy.Action) []policy.Rule {
		return rules(r, at+field, policy.Egress, list, func(rule *policy.Rule, out *ciliumEgress) []policy.Rule {
			rule.Action = action
			return checked(r.ciliumRule(*rule, out.ciliumRule, ".to", out.ciliumTo))
		})
	}
	spec.Rules = slices.Concat(
		ingress(".ingress", s.Ingress, policy.Allow), ingress(".ingressDeny", s.IngressDeny, policy.Deny),
		egress(".egress", s.Egress, policy.Allow), egress(".egressDeny", s.EgressDeny, policy.Deny),
	)
	return spec
}

// ciliumRule returns a rule for each list of ports, as each may have its own rules at L7.
func (r *reader) ciliumRule(rule policy.Rule, written ciliumRule, side string, peers ciliumTo) (all []policy.Rule) {
	at := rule.Name
	rule.Peers = r.ciliumPeers(at+side, peers)
	if !peers.any() && len(written.ToPorts)+len(written.ICMPs) > 0 {
		rule.Peers = anybody
	}
	if rule.Action == policy.Deny && len(peers.FQDNs) > 0 {
		r.refuse(at+".toFQDNs", "names can only be allowed")
	}
	if a := written.Authentication; a != nil {
		if rule.Authenticated = a.Mode == "required"; !rule.Authenticated && a.Mode != "disabled" {
			r.refuse(at+".authentication.mode", "%.80q is neither required nor disabled", a.Mode)
		}
	}
	if len(written.ToPorts) == 0 {
		rule.Ports = r.icmps(at+".icmps", written.ICMPs)
		return []policy.Rule{rule}
	}
	if len(written.ICMPs) > 0 {
		r.refuse(at+".icmps", "it cannot stand beside toPorts; give it a rule of its own")
	}
	for i, ports := range written.ToPorts {
		all = append(all, r.ciliumPorts(item(at+".toPorts", i), rule, ports))
	}
	return all
}
