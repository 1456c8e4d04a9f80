package manifest

import (
	"math"
	"slices"
	"strings"

	"causeway/policy"
)

// addGatewayRules applies [policy.GatewaysAnnotation]. toFQDNs matches only addresses
// outside the mesh, and a Gateway's address serves many names. So each such rule
// gets a companion for the entity ingress, which the proxy restricts to its names.
func (r *ciliumReader) addGatewayRules(p *policy.Policy, annotation string) {
	const at = "annotation " + policy.GatewaysAnnotation
	if annotation != "true" {
		if annotation != "" && annotation != "false" {
			r.reject(at, `%.80q is neither "true" nor "false"`, annotation)
		}
		return
	}
	applies := false
	for i := range p.Specs {
		spec := &p.Specs[i]
		if p.Tier != policy.Network || spec.Nodes != nil {
			continue
		}
		var added []policy.Rule
		for _, rule := range spec.Rules {
			added = append(added, gatewayRules(rule)...)
		}
		spec.Rules = append(spec.Rules, added...)
		applies = applies || added != nil
	}
	if !applies {
		r.warn(at, "it has no effect: it applies to Cilium's egress rules that have toFQDNs and allow TCP")
	}
}

// gatewayRules returns the rules that extend an FQDN rule to Gateways.
func gatewayRules(rule policy.Rule) (all []policy.Rule) {
	var names []policy.Pattern
	for _, peer := range rule.Peers {
		if peer.Name != "" {
			names = append(names, peer.Name)
		}
	}
	// A Gateway cannot be authenticated, so such a rule would deny it for all others.
	if names == nil || rule.Direction != policy.Egress || rule.Action != policy.Allow || rule.Authenticated {
		return nil
	}
	ports := []policy.Port{{Protocol: policy.TCP, Last: math.MaxUint16}}
	if len(rule.Ports) > 0 {
		ports = slices.DeleteFunc(slices.Clone(rule.Ports), func(p policy.Port) bool {
			return p.Protocol != policy.TCP || p.Name != ""
		})
	}
	if len(ports) == 0 {
		return nil
	}
	rule.Peers = []policy.Peer{{Kind: policy.Gateway}}
	rule.Ports = ports
	for _, rule.L7 = range restrictToNames(rule.L7, names) {
		all = append(all, rule)
	}
	return all
}

// restrictToNames returns the part of an L7 rule whose SNI or Host is one of names.
// l7 is nil for a rule that allows any content.
func restrictToNames(l7 *policy.L7, names []policy.Pattern) []*policy.L7 {
	plaintext := func(requests []policy.HTTP) *policy.L7 {
		return &policy.L7{Inspection: &policy.Inspection{ServerNames: names, HTTP: requests}}
	}
	switch {
	case l7 == nil:
		return []*policy.L7{{ServerNames: names}, plaintext([]policy.HTTP{{}})}
	case l7.Inspection != nil:
		in := *l7.Inspection
		in.ServerNames = commonNames(in.ServerNames, names)
		if in.ServerNames != nil {
			return []*policy.L7{{Inspection: &in}}
		}
	case l7.HTTP != nil:
		return []*policy.L7{plaintext(l7.HTTP)}
	case l7.ServerNames != nil:
		if both := commonNames(l7.ServerNames, names); both != nil {
			return []*policy.L7{{ServerNames: both}}
		}
	}
	return nil
}

// commonNames returns patterns that match only what both lists do. Of two different
// wildcards it returns neither, unless one is "*". An empty a matches every name.
func commonNames(a, b []policy.Pattern) (both []policy.Pattern) {
	if len(a) == 0 {
		return b
	}
	contains := func(outer, inner policy.Pattern) bool {
		return outer == inner || outer == "*" || (!strings.Contains(string(inner), "*") && outer.Matches(string(inner)))
	}
	for _, x := range a {
		for _, y := range b {
			if contains(x, y) {
				both = append(both, y)
			} else if contains(y, x) {
				both = append(both, x)
			}
		}
	}
	slices.Sort(both)
	return slices.Compact(both)
}
