package k8s

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// HasKubeProxy reports whether s's node has a kube-proxy pod, even one that has yet
// to start. The channel is closed when a pod is added or deleted.
func HasKubeProxy(s *Source) (has bool, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, pod := range s.pods.known {
		if isKubeProxy(pod.object) {
			return true, s.pods.changed
		}
	}
	return false, s.pods.changed
}

func isKubeProxy(pod *corev1.Pod) bool {
	if pod.Namespace != metav1.NamespaceSystem || !pod.Spec.HostNetwork {
		return false
	}
	// kubeadm's DaemonSet has the first label, and static pods usually the second.
	return pod.Labels["k8s-app"] == "kube-proxy" || pod.Labels["component"] == "kube-proxy"
}
