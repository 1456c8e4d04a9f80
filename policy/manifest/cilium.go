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
	EnableDefaultDeny json.RawMessage   `json:"enableDefaultDeny"`
	// Informational fields.
	Description string          `json:"description"`
	Labels      json.RawMessage `json:"labels"`
	Log         json.RawMessage `json:"log"`
}

// ciliumRule holds the fields common to ingress and egress rules.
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

// ciliumReader reads a CiliumNetworkPolicy or CiliumClusterwideNetworkPolicy.
type ciliumReader struct {
	*reader
	// shared is true if the policy belongs to another cluster.
	shared bool
	// mistypedAudit is true if the policy may not have been meant to be enforced.
	mistypedAudit bool
	// issues is true if the policy has the TLS inspection annotation, and issued
	// once that has applied to a rule.
	issues, issued bool
	// issuesAll is true if the annotation also applies to entries without names.
	issuesAll bool
}

func (r *ciliumReader) read(p *policy.Policy, body json.RawMessage) {
	var o struct {
		Spec  json.RawMessage   `json:"spec"`
		Specs []json.RawMessage `json:"specs"`
		// Old Cilium examples have a description here, which Cilium ignores.
		Description string `json:"description"`
	}
	d := r.decode("", body, &o)
	if given(o.Spec) || len(o.Specs) == 0 {
		p.Specs = append(p.Specs, r.ciliumSpec("spec", o.Spec, d))
	}
	for i, text := range o.Specs {
		p.Specs = append(p.Specs, r.ciliumSpec(item("specs", i), text, d))
	}
}

// ciliumSpec reads one spec. d is the severity of the object's top-level errors.
func (r *ciliumReader) ciliumSpec(at string, text json.RawMessage, d severity) (spec policy.Spec) {
	var s ciliumSpec
	before := len(r.refused)
	d = max(d, r.decode(at, text, &s))
	if given(s.NodeSelector) {
		spec = r.nodes(at, s)
	} else if !given(s.EndpointSelector) {
		r.reject(at+".endpointSelector", "it is missing; {} selects all pods")
	}
	if given(s.EndpointSelector) || !given(s.NodeSelector) {
		spec.Subject, spec.Gateways = r.ciliumSubject(at+".endpointSelector", s.EndpointSelector)
		spec.Gateways = spec.Gateways && spec.Nodes == nil
	}
	spec.Isolates = r.defaultDeny(at, s)
	d = max(d, r.since(before))
	read := func(rule *policy.Rule, action policy.Action, written ciliumRule, side string, peers ciliumTo) []policy.Rule {
		rule.Action = action
		all := r.ciliumRule(rule, written, side, peers)
		if spec.Nodes != nil {
			r.checkNodeRule(all)
			// An invalid allow rule must not become one that locks the node.
			rule.Action = action
			rule.Authenticated = false
			return all
		}
		for i := range all {
			coverOwnNode(&all[i])
		}
		return all
	}
	ingress := func(field string, list []json.RawMessage, action policy.Action) []policy.Rule {
		return rules(r.reader, at+field, policy.Ingress, list, func(rule *policy.Rule, in *ciliumIngress) []policy.Rule {
			return read(rule, action, in.ciliumRule, ".from", ciliumTo(in.ciliumFrom))
		})
	}
	egress := func(field string, list []json.RawMessage, action policy.Action) []policy.Rule {
		return rules(r.reader, at+field, policy.Egress, list, func(rule *policy.Rule, out *ciliumEgress) []policy.Rule {
			return read(rule, action, out.ciliumRule, ".to", out.ciliumTo)
		})
	}
	spec.Rules = slices.Concat(
		ingress(".ingress", s.Ingress, policy.Allow), ingress(".ingressDeny", s.IngressDeny, policy.Deny),
		egress(".egress", s.Egress, policy.Allow), egress(".egressDeny", s.EgressDeny, policy.Deny),
	)
	if spec.Nodes != nil {
		return spec // Without its allow rules it would lock the administrator out.
	}
	if r.mistypedAudit {
		spec.Rules = sparingHost(spec.Rules)
	}
	return failClosed(at, spec, d)
}

// coverOwnNode follows Cilium, where the host's exemption is an allow rule like any other,
// and where neither CIDRs nor fromNodes match the own node.
func coverOwnNode(rule *policy.Rule) {
	if rule.Action != policy.Deny || rule.Direction != policy.Ingress {
		return
	}

	rule.DeniesHost = slices.ContainsFunc(rule.Peers, func(p policy.Peer) bool { return p.Any || p.Kind == policy.Host })
	if slices.ContainsFunc(rule.Peers, func(p policy.Peer) bool { return p.Of == APIServer }) {
		rule.DeniesHostOf = APIServer
	}
}

// ciliumRule returns one rule per port list, because each may have its own L7 rules.
func (r *ciliumReader) ciliumRule(
	rule *policy.Rule, written ciliumRule, side string, peers ciliumTo,
) (all []policy.Rule) {
	at := rule.Name
	rule.Peers = r.ciliumPeers(at+side, peers)
	if !peers.any() && len(written.ToPorts)+len(written.ICMPs) > 0 {
		rule.Peers = anyPeer
	}
	if rule.Action == policy.Deny && len(peers.FQDNs) > 0 {
		r.reject(at+".toFQDNs", "FQDNs are only supported in allow rules")
	}
	if len(peers.Requires) > 0 {
		r.reject(at+side+"Requires", "it is not supported, so all %s is denied for selected pods; add the requirement to each selector in %sEndpoints", rule.Direction, side[1:])
		rule.Action = policy.Deny // It restricts all other rules.
		return nil
	}
	if a := written.Authentication; a != nil {
		rule.Authenticated = a.Mode != "disabled"
		if rule.Authenticated && a.Mode != "required" {
			r.reject(at+".authentication.mode", "%.80q is neither required nor disabled", a.Mode)
		}
	}
	if len(written.ToPorts) == 0 {
		rule.Ports = r.icmps(at+".icmps", written.ICMPs)
		if len(written.ICMPs) > 0 && len(rule.Ports) == 0 {
			r.warn(at+".icmps", "it has no fields, so it matches no traffic")
			return nil
		}
		return []policy.Rule{*rule}
	}
	if len(written.ICMPs) > 0 {
		r.reject(at+".icmps", "it cannot be combined with toPorts; give it a rule of its own")
	}
	for i, ports := range written.ToPorts {
		meant := r.ciliumPorts(item(at+".toPorts", i), *rule, ports)
		if len(ports.Ports) == 0 && rule.Action == policy.Allow {
			r.warn(item(at+".toPorts", i), "it has no ports, so it allows no traffic")
			continue
		}
		all = append(all, meant...)
	}
	return all
}
