package k8s

import (
	"cmp"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// runtimeUID returns the UID under which the kubelet and the container runtime know
// a pod. The API server has only a mirror of a static pod, whose own UID differs,
// and changes whenever the kubelet recreates the mirror.
func runtimeUID(pod *corev1.Pod) string {
	return cmp.Or(pod.Annotations[corev1.MirrorPodAnnotationKey], string(pod.UID))
}

// hasUID reports whether a UID names a pod. The mirror pod's own UID does too, because
// an endpoint keeps the UID with which it was saved for as long as its pod runs.
func hasUID(pod *corev1.Pod, uid string) bool {
	return uid == runtimeUID(pod) || uid == string(pod.UID)
}

// isStaticUID reports whether a UID is the kubelet's hash of a static pod's
// manifest. The API server's UIDs have hyphens.
func isStaticUID(uid string) bool {
	const hashLength = 32
	return len(uid) == hashLength && !strings.Contains(uid, "-")
}

// Static reports whether the kubelet runs the pod from a manifest. Such a pod keeps
// running when its mirror pod is deleted.
func (p RunningPod) Static() bool { return isStaticUID(p.UID) }

// HasUID reports whether an endpoint's UID names the pod. See hasUID.
func (p RunningPod) HasUID(uid string) bool {
	return uid == p.UID || (uid != "" && uid == p.MirrorUID)
}

// mirrorUID returns the UID of a mirror pod, or "" for any other pod.
func mirrorUID(pod *corev1.Pod) string {
	if runtimeUID(pod) == string(pod.UID) {
		return ""
	}
	return string(pod.UID)
}
