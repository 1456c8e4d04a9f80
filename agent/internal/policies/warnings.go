package policies

import (
	"fmt"
	"slices"

	"causeway/clustermesh/table"
	"causeway/policy"
)

// warnings explains why a policy may have less effect in a cluster than its author
// expects. plain names a node whose packets are not encrypted, if there is one.
func warnings(p *policy.Policy, cluster, plain string) (all []string) {
	all = slices.Clone(p.Warnings)
	if plain != "" && authenticates(p) {
		all = append(all, "it requires authentication, but packets of some nodes, such as "+plain+
			", are not encrypted and will be dropped")
	}
	if key := unpublishedLabel(p, cluster); key != "" {
		all = append(all, "it selects pods of other clusters by "+key+
			", which a cluster publishes only while one of its own policies uses that label: select by another label")
	}
	return all
}

// clusterWarnings reports a selector for a cluster that is not in the mesh.
func (v view) clusterWarnings(p *policy.Policy) []string {
	name := unknownCluster(p, func(name string) bool {
		for range withPrefix(v, v.Nodes, name+"/") {
			return true
		}
		_, peered := get(v, v.Peers, table.Peer{Name: name})
		return peered || name == v.cluster
	})
	if name == "" {
		return nil
	}
	return []string{fmt.Sprintf("%s=%.80s matches no pod: no such cluster is connected, and this one is named %s",
		policy.ClusterLabel, name, v.cluster)}
}

func unknownCluster(p *policy.Policy, known func(string) bool) string {
	var all policy.Selector
	for _, spec := range p.Specs {
		all = append(all, spec.Subject...)
	}
	for peer := range p.Peers() {
		all = append(all, peer.Pods...)
	}
	for _, r := range all {
		for _, name := range r.Values {
			if r.Key == policy.ClusterLabel && !known(name) {
				return name
			}
		}
	}
	return ""
}

func authenticates(p *policy.Policy) bool {
	return slices.ContainsFunc(p.Specs, func(s policy.Spec) bool {
		return slices.ContainsFunc(s.Rules, func(r policy.Rule) bool { return r.Authenticated })
	})
}

// unpublishedLabel returns a label by which the policy allows other clusters'
// pods, but which their identities omit by default.
func unpublishedLabel(p *policy.Policy, cluster string) (key string) {
	onlyHere := func(r policy.Requirement) bool {
		return r.Key == policy.ClusterLabel && !r.Not && slices.Equal(r.Values, []string{cluster})
	}
	hasRule(p, func(rule *policy.Rule) bool {
		for _, peer := range rule.Peers {
			local := !peer.Pods.Names(policy.ClusterLabel) || slices.ContainsFunc(peer.Pods, onlyHere)
			i := slices.IndexFunc(peer.Pods, func(r policy.Requirement) bool { return policy.IsVolatile(r.Key) })
			if rule.Action != policy.Deny && !local && i >= 0 {
				key = peer.Pods[i].Key
			}
		}
		return key != ""
	})
	return key
}
