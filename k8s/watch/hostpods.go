package watch

import (
	"cmp"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

// HostPod returns the labels and declared ports of the host-network pod on this node
// that a backend refers to, or false if its Service's namespace has no such pod. A
// manual EndpointSlice can name any pod, node and port.
func (s *Source) HostPod(b lb.Backend) (labels identity.Labels, ports []lb.BackendPort, ok bool) {
	name := lb.ParseName(b.Endpoint)
	s.mu.Lock()
	defer s.mu.Unlock()
	pod, known := s.pods.known[types.NamespacedName(name)]
	if !known || name.Namespace != b.Service.Namespace || !pod.object.Spec.HostNetwork ||
		pod.object.Status.Phase == corev1.PodSucceeded || pod.object.Status.Phase == corev1.PodFailed {
		return nil, nil, false
	}
	for _, c := range slices.Concat(pod.object.Spec.Containers, pod.object.Spec.InitContainers) {
		for _, p := range c.Ports {
			protocol := l4.Protocol(cmp.Or(p.Protocol, corev1.ProtocolTCP))
			ports = append(ports, lb.BackendPort{Protocol: protocol, Port: uint16(p.ContainerPort)})
		}
	}
	return maps.Clone(pod.labels), ports, true
}
