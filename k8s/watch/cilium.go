package watch

import (
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/k8s"
)

// labelServiceProxy makes Cilium and kube-proxy ignore an object.
const labelServiceProxy = "service.kubernetes.io/service-proxy-name"

// hideFromCilium keeps remote endpoints out of Cilium's load balancer. It would
// send NodePort traffic to them, but never see the replies to reverse its NAT.
// DNS servers and ingress controllers still read the slices.
func hideFromCilium(slices map[string]*discoveryv1.EndpointSlice) {
	for _, s := range slices {
		if s.Labels[discoveryv1.LabelManagedBy] == k8s.ManagedBy {
			s.Labels[labelServiceProxy] = "causeway"
		}
	}
}
