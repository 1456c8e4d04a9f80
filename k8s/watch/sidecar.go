package watch

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s"
)

// AnnotationSidecar says whether a proxy intercepts a pod's connections, and must
// see their cluster IPs: "true" or "false". It overrides the detection.
const AnnotationSidecar = "causeway.io/sidecar"

// annotationIstioExport hides derived Services from Istio, which ignores their
// EndpointSlices. Its sidecars then pass connections on to the cluster IP.
const annotationIstioExport = "networking.istio.io/exportTo"

// PodHasSidecar reports whether a proxy intercepts the connections of a pod on this
// node. known is false for an unknown pod.
func (s *Source) PodHasSidecar(namespace, name, uid string) (has, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	pod, ok := s.pods.known[types.NamespacedName{Namespace: namespace, Name: name}]
	if !ok || (uid != "" && !k8s.HasUID(pod.object, uid)) {
		return false, false
	}
	return hasSidecar(pod.object), true
}

func hasSidecar(pod *corev1.Pod) bool {
	switch pod.Annotations[AnnotationSidecar] {
	case "true":
		return true
	case "false":
		return false
	}
	// Istio's CNI plugin adds the annotation once ztunnel serves the pod. The label
	// is there before the pod's first connection.
	if pod.Annotations["ambient.istio.io/redirection"] == "enabled" ||
		pod.Labels["istio.io/dataplane-mode"] == "ambient" {
		return true
	}
	// Native sidecars are init containers.
	containers := slices.Concat(pod.Spec.Containers, pod.Spec.InitContainers)
	return slices.ContainsFunc(containers, func(c corev1.Container) bool {
		return c.Name == "linkerd-proxy" || (c.Name == "istio-proxy" && !slices.Contains(c.Args, "router"))
	})
}

// sidecarAnnotations returns annotations that preserve the result of hasSidecar in a
// pod that loses its other fields.
func sidecarAnnotations(pod *corev1.Pod) map[string]string {
	switch {
	case hasSidecar(pod):
		return map[string]string{AnnotationSidecar: "true"}
	case pod.Annotations[AnnotationSidecar] != "":
		return map[string]string{AnnotationSidecar: pod.Annotations[AnnotationSidecar]}
	}
	return nil
}
