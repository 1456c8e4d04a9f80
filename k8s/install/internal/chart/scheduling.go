package chart

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s"
	"causeway/k8s/boot"
	"causeway/k8s/install/options"
)

// StoreTolerations lists the taints that etcd members tolerate.
var StoreTolerations = append([]corev1.Toleration{
	{Key: corev1.TaintNodeNotReady, Operator: corev1.TolerationOpExists, Effect: corev1.TaintEffectNoSchedule},
	{
		Key: corev1.TaintNodeNetworkUnavailable, Operator: corev1.TolerationOpExists,
		Effect: corev1.TaintEffectNoSchedule,
	},
	// The cloud controller that removes this taint may need the pod network.
	{
		Key: "node.cloudprovider.kubernetes.io/uninitialized", Operator: corev1.TolerationOpExists,
		Effect: corev1.TaintEffectNoSchedule,
	},
	{
		Key: "node-role.kubernetes.io/control-plane", Operator: corev1.TolerationOpExists,
		Effect: corev1.TaintEffectNoSchedule,
	},
}, startupTolerations...)

// startupTolerations are for the pods that agents wait for. They use the host
// network, so no pod policy applies to them.
var startupTolerations = []corev1.Toleration{
	{Key: boot.TaintNotReady, Operator: corev1.TolerationOpExists},
	{Key: boot.TaintNotReadyAutoscaler, Operator: corev1.TolerationOpExists},
	{Key: boot.TaintCiliumNotReady, Operator: corev1.TolerationOpExists},
}

func RunsAgent(w options.Workload, n *corev1.Node) bool {
	if len(w.Tolerations) == 0 {
		w.Tolerations = []corev1.Toleration{{Operator: corev1.TolerationOpExists}}
	}
	w.Tolerations = slices.Concat(StoreTolerations, w.Tolerations)
	selected, taints := w.Admits(n)
	return selected && k8s.UnsupportedNode(n) == "" && !slices.ContainsFunc(taints, func(t corev1.Taint) bool {
		// DaemonSets tolerate the taints for node conditions.
		return t.Effect != corev1.TaintEffectPreferNoSchedule && !strings.HasPrefix(t.Key, "node.kubernetes.io/")
	})
}

// SchedulingOf returns the constraints that the chart has added to a pod.
func SchedulingOf(pod *corev1.PodSpec) (selector map[string]string, tolerations []corev1.Toleration) {
	selector = maps.Clone(pod.NodeSelector)
	delete(selector, corev1.LabelOSStable)
	for _, t := range pod.Tolerations {
		isDefault := len(pod.Tolerations) == 1 && t == corev1.Toleration{Operator: corev1.TolerationOpExists}
		if !isDefault && !slices.Contains(StoreTolerations, t) {
			tolerations = append(tolerations, t)
		}
	}
	return selector, tolerations
}
