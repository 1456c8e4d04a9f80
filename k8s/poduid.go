package k8s

import (
	"cmp"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// HasUID reports whether a UID names a pod. The mirror pod's own UID does too, because
// an endpoint keeps the UID with which it was saved for as long as its pod runs.
func HasUID(pod *corev1.Pod, uid string) bool {
	return uid == RuntimeUID(pod) || uid == string(pod.UID)
}

// MirrorUID returns the UID of a mirror pod, or "" for any other pod.
func MirrorUID(pod *corev1.Pod) string {
	if RuntimeUID(pod) == string(pod.UID) {
		return ""
	}
	return string(pod.UID)
}

// RuntimeUID returns the UID under which the kubelet and the container runtime know
// a pod. The API server has only a mirror of a static pod, whose own UID differs,
// and changes whenever the kubelet recreates the mirror.
func RuntimeUID(pod *corev1.Pod) string {
	return cmp.Or(pod.Annotations[corev1.MirrorPodAnnotationKey], string(pod.UID))
}

// IsStaticUID reports whether a UID is the kubelet's hash of a static pod's
// manifest. The API server's UIDs have hyphens.
func IsStaticUID(uid string) bool {
	const hashLength = 32
	return len(uid) == hashLength && !strings.Contains(uid, "-")
}
