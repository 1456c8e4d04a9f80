package policies

import (
	"slices"
	"strings"

	"causeway/datapath"
	"causeway/internal/cilium"
	"causeway/policy"
)

// primaryCNI is the plugin that carries a chained cluster's internal and
// internet traffic. It enforces the policies it can read; Causeway the rest.
type primaryCNI uint8

const (
	noPrimary primaryCNI = iota // not in chained mode
	otherPrimary
	calicoPrimary
	ciliumPrimary
)

// findPrimary identifies the plugin. Cilium leaves its host interface behind
// when it is replaced, so the pods' veths must have its names too. Without
// pods there is no such evidence, and Causeway enforces the host firewall.
func findPrimary(v view, chained bool, kernel KernelMaps) primaryCNI {
	if !chained {
		return noPrimary
	}
	hasPods := false
	for ep := range withPrefix(v, v.Endpoints, "") {
		if strings.HasPrefix(ep.HostLink, "cali") {
			return calicoPrimary
		}
		if !strings.HasPrefix(ep.HostLink, "lxc") {
			return otherPrimary
		}
		hasPods = true
	}
	if hasPods && kernel.HasCiliumInterface() {
		return ciliumPrimary
	}
	return otherPrimary
}

// handles reports whether the plugin is responsible for a policy. It never sees
// one that another cluster shares, or a guard.
func (c primaryCNI) handles(p *policy.Policy) bool {
	if c == noPrimary || p.Guest || p.IsGuard() {
		return false
	}

	// Calico's own policies precede the Baseline tier, and only Calico can tell what they allow.
	isBaseline := p.Ref.Kind == policy.KindClusterNetworkPolicy && p.Tier == policy.Baseline
	return p.ReadByPlugins() || c == ciliumPrimary || (c == calicoPrimary && isBaseline)
}

// uncovered returns the directions in which a subject has a policy that the
// plugin does not read. Allow rules of all kinds add up, so Causeway then
// evaluates all of the subject's policies, for all traffic in that direction.
func (c primaryCNI) uncovered(policies []*policy.Policy, subject *policy.End) (directions [2]bool) {
	for _, p := range policies {
		for _, d := range []policy.Direction{policy.Egress, policy.Ingress} {
			directions[d] = directions[d] || (!c.handles(p) && p.Governs(subject, d))
		}
	}
	return directions
}

func (c primaryCNI) scope(policies []*policy.Policy, subject policy.End) datapath.PolicyScope {
	if c == noPrimary {
		return datapath.PolicyScope{}
	}
	all := policy.Selecting(policies, &subject)
	return datapath.PolicyScope{
		Enforced: c.uncovered(policy.Enforced(all), &subject), Audited: c.uncovered(all, &subject),
		DeniesClients: c.deniesClients(all, &subject),
	}
}

// decides reports whether one side of a connection is left to the plugin.
func (c primaryCNI) decides(policies []*policy.Policy, d policy.Direction, subject, peer *namedEnd) bool {
	return c != noPrimary && !crossesClusters(subject, peer) && !c.uncovered(policies, &subject.End)[d]
}

func crossesClusters(subject, peer *namedEnd) bool {
	return peer.Kind != policy.World && peer.Kind != policy.Host && peer.node.Cluster != subject.Cluster
}

// warnings lists the limitations of chained mode that affect a resolved policy.
func (c primaryCNI) warnings(p *policy.Policy, mode policy.Mode) (all []string) {
	switch missing := missingCiliumSetting(p, mode); {
	case c == noPrimary:
		return nil
	case p.Ref.OfPlugin() && !p.Ref.IsAdminPolicy():
		return []string{"the primary CNI plugin does not see the traffic that Causeway carries, so the pods that it " +
			"may select are isolated toward peers and Causeway's proxies, until a NetworkPolicy admits those"}
	case c == ciliumPrimary && c.handles(p) && missing != "":
		return []string{"nothing enforces it inside this cluster or toward the internet, because Cilium lacks " +
			missing + ": set that to true in " + mode.Source}
	case c.handles(p):
		return []string{"in chained mode Causeway enforces it between clusters; " +
			"other traffic is restricted only if the primary CNI plugin enforces " + p.Ref.Kind}
	}
	podOrNode := func(p policy.Peer) bool { return p.Kind == policy.Pod || p.Kind == policy.RemoteNode }
	allowsPods := func(r *policy.Rule) bool {
		return r.Direction == policy.Ingress && slices.ContainsFunc(r.Peers, podOrNode)
	}
	deniesClients := func(r *policy.Rule) bool { return isIngressDenial(*r) }
	if hasRule(p, allowsPods) && !hasRule(p, deniesClients) {
		all = append(all, "in chained mode ingress rules identify this cluster's pods by source IP: "+
			"without an ingress deny rule, one whose traffic the primary CNI plugin masquerades counts as remote-node")
	}
	if slices.ContainsFunc(p.Specs, func(s policy.Spec) bool { return s.Nodes != nil }) {
		all = append(all, "in chained mode a host firewall also covers kube-proxy's node ports")
	}
	return all
}

// missingCiliumSetting returns the setting without which Cilium ignores a policy, or "".
func missingCiliumSetting(p *policy.Policy, mode policy.Mode) string {
	switch {
	case mode.NoClusterPolicies && p.Ref.Kind == policy.KindClusterNetworkPolicy:
		return cilium.ClusterPolicyKey
	case mode.NoHostFirewall && slices.ContainsFunc(p.Specs, func(s policy.Spec) bool { return s.Nodes != nil }):
		return cilium.HostFirewallKey
	}
	return ""
}

func hasRule(p *policy.Policy, matches func(*policy.Rule) bool) bool {
	for _, spec := range p.Specs {
		for i := range spec.Rules {
			if matches(&spec.Rules[i]) {
				return true
			}
		}
	}
	return false
}

// mustRejectSpoofing reports whether this node needs the policy programs even if no policy
// selects its pods. They drop packets from other pods' IPs, by which other nodes' rules
// identify the sender. Calico and Cilium check the source themselves, and let users exempt pods.
func (e *enforcer) mustRejectSpoofing() bool {
	return e.state.primary == otherPrimary && e.enforcesInCluster()
}
