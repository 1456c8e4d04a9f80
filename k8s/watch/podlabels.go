package watch

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity"
	"causeway/k8s"
	"causeway/policy"
)

// podLabels returns a pod's identity labels. used holds the keys that policies refer to,
// which are omitted last. Errors are user-facing.
func podLabels(pod *corev1.Pod, used map[string]bool) (identity.Labels, error) {
	labels := k8s.SelectableLabels(pod)

	var omitted, spare []string
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		switch {
		case used[key], k8s.IsSynthetic(key), key == identity.NamespaceLabel:
		case policy.IsVolatile(key):
			omitted = append(omitted, key)
			delete(labels, key)
		default:
			spare = append(spare, key)
		}
	}

	// Unused ports make room first, and then unused labels, from the last.
	spare = append(spare, unusedPorts(pod, used)...)
	for {
		if list := policy.ListOmitted(omitted); list != "" {
			labels[policy.OmittedLabel] = list
		}
		if len(labels) > identity.MaxLabels && len(spare) == 0 {
			omitUsed(labels)
		}
		if len(labels) <= identity.MaxLabels {
			return labels, identity.CheckLabels(labels)
		}

		key := spare[len(spare)-1]
		spare = spare[:len(spare)-1]
		delete(labels, key)
		if !k8s.IsSynthetic(key) {
			omitted = append(omitted, key)
		}
	}
}

// omitUsed makes labels fit, although policies use all of them.
func omitUsed(labels identity.Labels) {
	labels[policy.OmittedLabel] = policy.OmittedUsed
	kept := []string{identity.NamespaceLabel, policy.ServiceAccountLabel, policy.OmittedLabel}

	for _, key := range slices.Backward(slices.Sorted(maps.Keys(labels))) {
		if len(labels) > identity.MaxLabels && !slices.Contains(kept, key) {
			delete(labels, key)
		}
	}
}

// unusedPorts returns the label keys of the named ports that no policy refers to.
func unusedPorts(pod *corev1.Pod, used map[string]bool) (keys []string) {
	for _, c := range slices.Concat(pod.Spec.Containers, pod.Spec.InitContainers) {
		for _, p := range c.Ports {
			if key := identity.PortLabels + p.Name; !used[key] {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// UseLabels sets the label keys that policies refer to. Identities then have them, even if
// they are volatile or a pod has too many labels.
func (p *Policies) UseLabels(keys map[string]bool) {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	pods := p.s.pods
	first := pods.labelsPending
	if !first && maps.Equal(keys, pods.policyLabels) {
		return
	}

	pods.labelsPending = false
	pods.policyLabels = maps.Clone(keys)
	for key, pod := range pods.known {
		if first {
			pod.labels = nil // forces a notification
			pods.known[key] = pod
		}
		_ = pods.put(nil, pod.object) // It never fails.
	}
}
