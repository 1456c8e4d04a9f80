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

// volatileLabels holds the labels that vary between a workload's pods or revisions.
// Identities are per workload, and so omit them. See
// https://kubernetes.io/docs/reference/labels-annotations-taints/.
//
// Adding a key opens access: a peer's deny rule that selects by it stops matching.
// That is why the zone and region, which pods get from their nodes, are not here.
var volatileLabels = map[string]bool{
	"pod-template-hash":                        true,
	"controller-revision-hash":                 true,
	"pod-template-generation":                  true,
	"statefulset.kubernetes.io/pod-name":       true,
	"apps.kubernetes.io/pod-index":             true,
	"batch.kubernetes.io/job-completion-index": true,
	"batch.kubernetes.io/job-name":             true,
	"batch.kubernetes.io/controller-uid":       true,
	"job-name":                                 true,
	"controller-uid":                           true,
}

// IsPassing reports whether key is a per-pod or per-revision label, which
// identities include only while a policy refers to it.
func IsPassing(key string) bool { return volatileLabels[key] }

// podLabels returns a pod's identity labels, including the volatile labels that
// are in used. Errors are user-facing.
func podLabels(pod *corev1.Pod, used map[string]bool) (identity.Labels, error) {
	labels := identity.Labels{identity.NamespaceLabel: pod.Namespace}
	for key, value := range pod.Labels {
		if key == identity.NamespaceLabel && value != pod.Namespace {
			return nil, fmt.Errorf("label %s is %q, but the pod's namespace is %s; remove the label",
				key, value, pod.Namespace)
		}
		ours := key == policy.ServiceAccountLabel || strings.HasPrefix(key, policy.PortLabels)
		if !ours && (!volatileLabels[key] || used[key]) {
			labels[key] = value
		}
	}
	// Add the synthetic labels that policies use. A pod without room for them
	// is still connected.
	add := func(key, value string) {
		if value != "" && len(labels) < identity.MaxLabels && identity.CheckLabels(identity.Labels{key: value}) == nil {
			labels[key] = value
		}
	}
	add(policy.ServiceAccountLabel, pod.Spec.ServiceAccountName)
	for _, c := range slices.Concat(pod.Spec.Containers, pod.Spec.InitContainers) {
		for _, p := range c.Ports {
			key, value := policy.PortLabels+p.Name, policy.PortValue(string(cmp.Or(p.Protocol, corev1.ProtocolTCP)),
				int(p.ContainerPort))
			add(key, strings.TrimPrefix(labels[key]+"_"+value, "_"))
		}
	}
	return labels, identity.CheckLabels(labels)
}

// UseLabels sets the label keys that policies refer to. Keys that are normally
// excluded (see IsPassing) then become part of pod identities.
func (p *Policies) UseLabels(keys map[string]bool) {
	used := maps.Clone(volatileLabels)
	maps.DeleteFunc(used, func(key string, _ bool) bool { return !keys[key] })
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	pods := p.s.pods
	if !pods.labelsPending && maps.Equal(used, pods.policyLabels) {
		return
	}
	pods.labelsPending, pods.policyLabels = false, used
	for key, pod := range pods.known {
		pod.labels = nil // forces a notification
		pods.known[key] = pod
		_ = pods.put(nil, pod.object) // It never fails.
	}
}
