package watch

import (
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s"
)

// PodWorkload returns KIND/NAME of the controller of a pod on this node, or ""
// if the pod has none or is unknown.
func (s *Source) PodWorkload(namespace, name, uid string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	pod, ok := s.pods.known[types.NamespacedName{Namespace: namespace, Name: name}]
	if !ok || (uid != "" && !k8s.HasUID(pod.object, uid)) {
		return ""
	}
	return workloadOf(pod.object)
}

// workloadOf follows a ReplicaSet to its Deployment and a Job to its CronJob by
// the names that those controllers generate. Reading the objects would need more
// RBAC permissions, and a watch on every node.
func workloadOf(pod *corev1.Pod) string {
	owner := metav1.GetControllerOfNoCopy(pod)
	if owner == nil || owner.Kind == "Node" { // A node owns its static pods.
		return ""
	}
	switch owner.Kind {
	case "ReplicaSet":
		if name, ok := strings.CutSuffix(owner.Name, "-"+pod.Labels["pod-template-hash"]); ok {
			return "Deployment/" + name
		}
		if name, ok := strings.CutSuffix(owner.Name, "-"+pod.Labels["rollouts-pod-template-hash"]); ok {
			return "Rollout/" + name
		}
	case "Job":
		// The suffix is the scheduled minute since 1970, here from 2017 to
		// 2065. A date such as 20260101 is below that range.
		i := strings.LastIndexByte(owner.Name, '-')
		if minute := owner.Name[i+1:]; i > 0 && len(minute) == 8 && strings.Trim(minute, "0123456789") == "" &&
			minute >= "25" && minute < "5" {
			return "CronJob/" + owner.Name[:i]
		}
	}
	return owner.Kind + "/" + owner.Name
}
