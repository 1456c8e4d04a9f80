package policy

import "slices"

// The labels that Kubernetes copies from a node to its pods, since 1.35.
const (
	ZoneLabel   = "topology.kubernetes.io/zone"
	RegionLabel = "topology.kubernetes.io/region"
)

// Withheld replaces a pod's zone and region in its identity, unless a policy in
// its cluster uses them. Otherwise a pod that moves to another zone would need a
// new identity, and could not start while etcd is down.
const Withheld = "withheld"

// IsPlacement reports whether key is a label whose value may be [Withheld].
func IsPlacement(key string) bool { return key == ZoneLabel || key == RegionLabel }

// failingClosed returns the selector for a rule with that action. A withheld value
// may be any value, so it meets a deny rule's requirements, and no other rule's.
func (s Selector) failingClosed(action Action) Selector {
	closed := slices.Clone(s)
	for i, r := range closed {
		if !IsPlacement(r.Key) || len(r.Values) == 0 {
			continue
		}

		// Outside of the list, the value already fails In and meets NotIn.
		if (action == Deny) != r.Not {
			closed[i].Values = append(slices.Clone(r.Values), Withheld)
		}
	}
	return closed
}

// RemoteLabel returns a matching label by which the policy, in that cluster, selects
// other clusters' pods, or "".
func (p *Policy) RemoteLabel(cluster string, match func(key string) bool) string {
	onlyHere := func(r Requirement) bool {
		return r.Key == ClusterLabel && !r.Not && slices.Equal(r.Values, []string{cluster})
	}
	for peer := range p.Peers() {
		if !peer.Pods.Names(ClusterLabel) || slices.ContainsFunc(peer.Pods, onlyHere) {
			continue
		}
		for _, r := range peer.Pods {
			if match(r.Key) {
				return r.Key
			}
		}
	}
	return ""
}
