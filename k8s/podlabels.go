package k8s

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity"
	"causeway/policy"
)

// SelectableLabels returns all labels by which policies can select a pod, whether or not
// its identity has them. Errors are user-facing.
func SelectableLabels(pod *corev1.Pod) (identity.Labels, error) {
	labels := identity.Labels{identity.NamespaceLabel: pod.Namespace}
	for key, value := range pod.Labels {
		if key == identity.NamespaceLabel && value != pod.Namespace {
			return nil, fmt.Errorf("label %s is %q, but the pod's namespace is %s; remove the label",
				key, value, pod.Namespace)
		}
		if !isSynthetic(key) {
			labels[key] = value
		}
	}

	add := func(key, value string) {
		if value != "" && identity.CheckLabels(identity.Labels{key: value}) == nil {
			labels[key] = value
		}
	}
	add(policy.ServiceAccountLabel, pod.Spec.ServiceAccountName)
	for _, c := range slices.Concat(pod.Spec.Containers, pod.Spec.InitContainers) {
		for _, p := range c.Ports {
			key := policy.PortLabels + p.Name
			value := policy.PortValue(string(cmp.Or(p.Protocol, corev1.ProtocolTCP)),
				int(p.ContainerPort))
			add(key, strings.TrimPrefix(labels[key]+"_"+value, "_"))
		}
	}
	return labels, nil
}

// isSynthetic reports whether a label comes from Causeway, so that a pod cannot set it.
func isSynthetic(key string) bool {
	return key == policy.ServiceAccountLabel || key == policy.OmittedLabel || strings.HasPrefix(key, policy.PortLabels)
}

// podLabels returns a pod's identity labels. used holds the keys that policies refer to,
// which are never omitted. Errors are user-facing.
func podLabels(pod *corev1.Pod, used map[string]bool) (identity.Labels, error) {
	labels, err := SelectableLabels(pod)
	if err != nil {
		return nil, err
	}

	var omitted, spare []string
	own := identity.Labels{}
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		switch {
		case policy.IsVolatile(key) && !used[key]:
			omitted = append(omitted, key)
			delete(labels, key)
		case !isSynthetic(key):
			own[key] = labels[key]
			if !used[key] && key != identity.NamespaceLabel {
				spare = append(spare, key)
			}
		}
	}
	if err := identity.CheckLabels(own); err != nil {
		return nil, err
	}

	// Unused ports make room first, and then unused labels, from the last.
	spare = append(spare, unusedPorts(pod, used)...)
	for {
		if list := policy.ListOmitted(omitted); list != "" {
			labels[policy.OmittedLabel] = list
		}
		if len(labels) <= identity.MaxLabels || len(spare) == 0 {
			return labels, identity.CheckLabels(labels)
		}

		key := spare[len(spare)-1]
		spare = spare[:len(spare)-1]
		delete(labels, key)
		if !isSynthetic(key) {
			omitted = append(omitted, key)
		}
	}
}

// unusedPorts returns the label keys of the named ports that no policy refers to.
func unusedPorts(pod *corev1.Pod, used map[string]bool) (keys []string) {
	for _, c := range slices.Concat(pod.Spec.Containers, pod.Spec.InitContainers) {
		for _, p := range c.Ports {
			if key := policy.PortLabels + p.Name; !used[key] {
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
