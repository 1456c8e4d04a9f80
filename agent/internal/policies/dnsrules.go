package policies

import (
	"slices"

	"causeway/policy"
)

// A toFQDNs rule matches only the addresses that the DNS proxy has seen in a
// response to the pod. This file works out whether the proxy gets to see one.

func isDNSRule(r *policy.Rule) bool {
	return r.Direction == policy.Egress && r.L7 != nil && len(r.L7.DNS) > 0
}

func isFQDNRule(r *policy.Rule) bool {
	return slices.ContainsFunc(r.Peers, func(p policy.Peer) bool { return p.Name != "" })
}

// dnsRules returns the rules that send a pod's queries through the proxy.
// implicit reports a domainNames rule, which does so without one.
func dnsRules(policies []*policy.Policy, pod *policy.End) (rules []policy.Rule, implicit bool) {
	for _, p := range policies {
		for _, spec := range p.Specs {
			if !spec.About(pod) {
				continue
			}
			for _, r := range spec.Rules {
				if isDNSRule(&r) {
					rules = append(rules, r)
				}
				implicit = implicit || (p.Tier != policy.Network && isFQDNRule(&r))
			}
		}
	}
	return rules, implicit
}

// resolvesThroughProxy reports whether a pod may query a name through the proxy.
func (v view) resolvesThroughProxy(policies []*policy.Policy, pod policy.End, name string) bool {
	rules, implicit := dnsRules(policies, &pod)
	return implicit || slices.ContainsFunc(rules, func(r policy.Rule) bool {
		query := policy.Connection{From: pod, Authenticated: true, Said: &policy.Said{Query: name}}
		if r.L7.Allows(query.Said) {
			return true
		}
		// Another rule may allow every query to a server that this one intercepts.
		for _, query.To = range v.examplesOf(r.Peers) {
			for _, port := range r.Ports {
				query.Protocol = port.Protocol
				query.Port = port.First
				if policy.Decide(policies, policy.Egress, &query).Allowed {
					return true
				}
			}
		}
		return false
	})
}

// examplesOf returns an end for each peer that matches something.
func (v view) examplesOf(peers []policy.Peer) (ends []policy.End) {
	for _, p := range peers {
		switch {
		case p.Block.IsValid():
			ends = append(ends, v.endAt(p.Block.Addr()).End)
		case p.Kind == policy.Pod || p.Any:
			for id := range withPrefix(v, v.Identities, "") {
				if end := v.pod(id.Cluster, id.Labels); p.Matches(&end) {
					ends = append(ends, end)
					break
				}
			}
		case p.Kind != "":
			ends = append(ends, policy.End{Kind: p.Kind})
		}
	}
	return ends
}

// lacksDNSRule reports whether a policy has toFQDNs rules that cannot match,
// because no policy gives the pods it selects a DNS rule.
func (v view) lacksDNSRule(p *policy.Policy, policies []*policy.Policy) bool {
	if p.Tier != policy.Network || !hasRule(p, isFQDNRule) || (len(p.Specs) == 1 && hasRule(p, isDNSRule)) {
		return false
	}
	policies = slices.DeleteFunc(slices.Clone(policies), func(other *policy.Policy) bool {
		intercepts := hasRule(other, isDNSRule) || (other.Tier != policy.Network && hasRule(other, isFQDNRule))
		return !intercepts || (other.Audit && !p.Audit)
	})
	for id := range withPrefix(v, v.Identities, "") {
		pod := v.pod(id.Cluster, id.Labels)
		selects := func(s policy.Spec) bool {
			return s.About(&pod) && slices.ContainsFunc(s.Rules, func(r policy.Rule) bool { return isFQDNRule(&r) })
		}
		if id.Cluster != v.cluster || !slices.ContainsFunc(p.Specs, selects) {
			continue
		}
		if rules, implicit := dnsRules(policies, &pod); len(rules) == 0 && !implicit {
			return true
		}
	}
	return len(policies) == 0
}
