package k8s

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/lb"
)

// Cilium's annotations that limit where a Service is exposed.
const (
	annotationType         = "service.cilium.io/type"
	annotationNode         = "service.cilium.io/node"
	annotationNodeSelector = "service.cilium.io/node-selector"
	annotationRangesPolicy = "service.cilium.io/src-ranges-policy"
)

// ExposureAnnotations are those that take addresses from a Service.
var ExposureAnnotations = []string{annotationType, annotationNode, annotationNodeSelector}

// limitExposure removes the addresses at which a Service's owner may have excluded it.
func limitExposure(row *lb.Service, s *corev1.Service) (warnings []serviceWarning) {
	// Read as an allow list, a deny list would admit exactly the wrong clients.
	if strings.EqualFold(s.Annotations[annotationRangesPolicy], "deny") {
		row.SourceRanges = nil
	}

	_, byNode := s.Annotations[annotationNode]
	_, bySelector := s.Annotations[annotationNodeSelector]
	external := !byNode && !bySelector

	only, limited := s.Annotations[annotationType]
	exposes := func(t corev1.ServiceType) bool { return !limited || only == string(t) }
	onlyExternal := exposes(corev1.ServiceTypeNodePort) || exposes(corev1.ServiceTypeLoadBalancer)
	switch {
	case exposes(corev1.ServiceTypeClusterIP):
	case onlyExternal && row.Global:
		warnings = append(warnings, serviceWarning{ReasonUnsupported,
			"annotation " + annotationType + " leaves the cluster IP, because a global Service needs one"})
	case onlyExternal:
		row.ClusterIPs = nil
	default:
		external = false
		warnings = append(warnings, serviceWarning{ReasonInvalidAnnotation, fmt.Sprintf(
			"annotation %s has the value %.80q; allowed values are ClusterIP, NodePort, LoadBalancer; "+
				"the Service has only its cluster IP until this is fixed", annotationType, only)})
	}

	if !external || !exposes(corev1.ServiceTypeNodePort) {
		for i := range row.Ports {
			row.Ports[i].NodePort = 0
		}
	}

	// As in Cilium, the type does not concern spec.externalIPs.
	if !external || !exposes(corev1.ServiceTypeLoadBalancer) {
		row.ExternalIPs = slices.DeleteFunc(row.ExternalIPs, func(ip netip.Addr) bool {
			return !external || !slices.Contains(s.Spec.ExternalIPs, ip.String())
		})
		row.RestrictedIPs, row.SourceRanges = nil, nil
	}
	return warnings
}
