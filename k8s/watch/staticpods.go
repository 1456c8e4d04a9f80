package watch

import "causeway/k8s"

// Static reports whether the kubelet runs the pod from a manifest. Such a pod keeps
// running when its mirror pod is deleted.
func (p RunningPod) Static() bool { return k8s.IsStaticUID(p.UID) }

// HasUID reports whether an endpoint's UID names the pod. See k8s.HasUID.
func (p RunningPod) HasUID(uid string) bool {
	return uid == p.UID || (uid != "" && uid == p.MirrorUID)
}
