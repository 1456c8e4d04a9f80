package k8s

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity"
	"causeway/policy"
)

// SelectableLabels returns all labels by which policies can select a pod, whether or not
// its identity has them.
func SelectableLabels(pod *corev1.Pod) identity.Labels {
	labels := identity.Labels{identity.NamespaceLabel: pod.Namespace}
	for key, value := range pod.Labels {
		if !IsSynthetic(key) && key != identity.NamespaceLabel {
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
			key := identity.PortLabels + p.Name
			value := policy.PortValue(string(cmp.Or(p.Protocol, corev1.ProtocolTCP)),
				int(p.ContainerPort))
			add(key, strings.TrimPrefix(labels[key]+"_"+value, "_"))
		}
	}
	return labels
}

// ManagedBy is the endpointslice.kubernetes.io/managed-by label value on
// EndpointSlices that mirror other clusters' endpoints. These are never treated
// as local endpoints.
const ManagedBy = "causeway.io"

// ExportedBy is the endpointslice.kubernetes.io/managed-by label value on
// EndpointSlices that Causeway writes for the local endpoints of exported
// Services. They are for kube-proxy and DNS, and agents do not read them.
const ExportedBy = "export." + ManagedBy

// IsSynthetic reports whether a label comes from Causeway, so that a pod cannot set it.
func IsSynthetic(key string) bool {
	return key == policy.ServiceAccountLabel || key == policy.OmittedLabel || strings.HasPrefix(key, identity.PortLabels)
}
