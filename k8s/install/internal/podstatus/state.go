package podstatus

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// IsReady reports whether a pod is ready, and is not being deleted.
func IsReady(p *corev1.Pod) bool {
	return p.DeletionTimestamp == nil && slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// Succeeded reports whether a container has exited with 0.
func Succeeded(s corev1.ContainerStatus) bool {
	return s.State.Terminated != nil && s.State.Terminated.ExitCode == 0
}

// IsNodeDown reports whether a node's kubelet is silent. One that reports NotReady, as
// without a CNI plugin, still runs pods in the host network.
func IsNodeDown(n *corev1.Node) bool {
	return !slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status != corev1.ConditionUnknown
	})
}
