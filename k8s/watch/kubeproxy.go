package watch

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// KubeProxyPod is the state of kube-proxy's pod on a node.
type KubeProxyPod struct {
	// Exists includes a pod that has yet to start, but not one that has terminated.
	Exists, Ready bool
}

// FindKubeProxy looks for kube-proxy on s's node. The channel is closed when a pod is
// added or deleted, but not for every change of its status.
func FindKubeProxy(s *Source) (found KubeProxyPod, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, pod := range s.pods.known {
		phase := pod.object.Status.Phase
		if isKubeProxy(pod.object) && phase != corev1.PodFailed && phase != corev1.PodSucceeded {
			found.Exists = true
			found.Ready = found.Ready || isServing(pod.object)
		}
	}
	return found, s.pods.changed
}

func isKubeProxy(pod *corev1.Pod) bool {
	if pod.Namespace != metav1.NamespaceSystem || !pod.Spec.HostNetwork {
		return false
	}
	// kubeadm's DaemonSet has the first label, and static pods usually the second.
	return pod.Labels["k8s-app"] == "kube-proxy" || pod.Labels["component"] == "kube-proxy"
}
