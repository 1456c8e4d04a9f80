package policies

import (
	"fmt"
	"slices"

	"causeway/policy"
)

// clusterLabelWarnings reports a rule that allows the cluster's own pods only through
// policy.ClusterLabel. No Pod has that label, so only Causeway and Cilium match it.
// p must not be resolved, because that adds the label to every selector.
func (c primaryCNI) clusterLabelWarnings(p *policy.Policy, cluster string) []string {
	if c == ciliumPrimary || !c.handles(p) {
		return nil
	}
	for _, spec := range p.Specs {
		for _, rule := range spec.Rules {
			lockedOut := func(peer policy.Peer) bool {
				return needsClusterLabel(peer.Pods, cluster) && !allowsWithoutLabel(spec.Rules, rule, peer.Pods)
			}
			if rule.Action == policy.Allow && slices.ContainsFunc(rule.Peers, lockedOut) {
				return []string{fmt.Sprintf("%s allows this cluster's pods only through the label %s, "+
					"which the primary CNI plugin does not know, so it may deny them: "+
					"add the same peer without that label", rule.Name, policy.ClusterLabel)}
			}
		}
	}
	return nil
}

// needsClusterLabel reports whether a selector includes a cluster, but no pod that
// lacks the label.
func needsClusterLabel(s policy.Selector, cluster string) bool {
	clusters := slices.DeleteFunc(slices.Clone(s), func(r policy.Requirement) bool { return r.Key != policy.ClusterLabel })
	labeled := func(string) (string, bool) { return cluster, true }
	unlabeled := func(string) (string, bool) { return "", false }
	return clusters.Matches(labeled) && !clusters.Matches(unlabeled)
}

// allowsWithoutLabel reports whether one of rules allows the pods at least what wanted does.
func allowsWithoutLabel(rules []policy.Rule, wanted policy.Rule, pods policy.Selector) bool {
	for _, rule := range rules {
		if rule.Action != policy.Allow || rule.Direction != wanted.Direction {
			continue
		}
		if len(rule.Ports) > 0 && !slices.Equal(rule.Ports, wanted.Ports) {
			continue
		}
		for _, peer := range rule.Peers {
			if peer.Any || (peer.Kind == policy.Pod && !peer.Pods.Names(policy.ClusterLabel) && implies(pods, peer.Pods)) {
				return true
			}
		}
	}
	return false
}

// implies reports whether narrow has all requirements of wide.
func implies(narrow, wide policy.Selector) bool {
	for _, wanted := range wide {
		if !slices.ContainsFunc(narrow, func(r policy.Requirement) bool { return r.String() == wanted.String() }) {
			return false
		}
	}
	return true
}
