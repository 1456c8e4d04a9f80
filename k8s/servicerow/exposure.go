package servicerow

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/annotations"
	"causeway/lb"
)

// Cilium's annotations that limit where a Service is exposed.
const (
	AnnotationType         = "service.cilium.io/type"
	annotationNode         = "service.cilium.io/node"
	annotationNodeSelector = "service.cilium.io/node-selector"
	annotationRangesPolicy = "service.cilium.io/src-ranges-policy"
)

// ExposureAnnotations are those that take addresses from a Service.
var ExposureAnnotations = []string{AnnotationType, annotationNode, annotationNodeSelector}

// annotationGatewayRanges restricts only the load balancers of Gateways and Ingresses.
const annotationGatewayRanges = "causeway.io/source-ranges"

// IsExposureMistake reports whether an annotation was meant to keep clients from a Service,
// but cannot, because it is a typo or belongs on a Gateway.
func IsExposureMistake(key string) bool {
	meant := annotations.Resembles(key, AnnotationType, annotationNode, annotationNodeSelector, annotationRangesPolicy,
		annotationGatewayRanges, corev1.AnnotationLoadBalancerSourceRangesKey)
	return meant == annotationGatewayRanges || (meant != "" && meant != key)
}

// limitExposure removes the addresses at which a Service's owner may have excluded it, and
// lists them in Unexposed, because kube-proxy knows none of these annotations.
func limitExposure(row *lb.Service, s *corev1.Service) []Warning {
	if len(s.Annotations) == 0 {
		return nil
	}

	before := addressesOf(row)
	warnings := removeExcluded(row, s)
	kept := addressesOf(row)

	// Read as an allow list, a deny list would admit exactly the wrong clients.
	var denied []netip.Addr
	if strings.EqualFold(s.Annotations[annotationRangesPolicy], "deny") {
		row.SourceRanges = nil
		denied = row.RestrictedIPs
	}

	for _, key := range before {
		if !slices.Contains(kept, key) || slices.Contains(denied, key.Address) {
			row.Unexposed = append(row.Unexposed, key)
		}
	}
	return warnings
}

// addressesOf returns a row's IPs with each port, and its node ports without an IP.
func addressesOf(row *lb.Service) (keys []lb.FrontendKey) {
	ips := slices.Concat(row.ClusterIPs, row.ExternalIPs)
	for _, p := range row.Ports {
		if p.NodePort != 0 {
			keys = append(keys, lb.FrontendKey{Port: p.NodePort, Protocol: p.Protocol})
		}
		for _, ip := range ips {
			keys = append(keys, lb.FrontendKey{Address: ip, Port: p.Port, Protocol: p.Protocol})
		}
	}
	return keys
}

func removeExcluded(row *lb.Service, s *corev1.Service) (warnings []Warning) {
	_, byNode := s.Annotations[annotationNode]
	_, bySelector := s.Annotations[annotationNodeSelector]
	external := !byNode && !bySelector

	keys := slices.Sorted(maps.Keys(s.Annotations))
	if i := slices.IndexFunc(keys, IsExposureMistake); i >= 0 {
		external = false
		warnings = append(warnings, Warning{ReasonInvalidAnnotation, fmt.Sprintf(
			"annotation %.128q may be meant to restrict clients, but Services have none of that name; fix it, or use "+
				"loadBalancerSourceRanges; the Service has only its cluster IP until then", keys[i])})
	}

	only, limited := s.Annotations[AnnotationType]
	exposes := func(t corev1.ServiceType) bool { return !limited || only == string(t) }
	onlyExternal := exposes(corev1.ServiceTypeNodePort) || exposes(corev1.ServiceTypeLoadBalancer)
	switch {
	case exposes(corev1.ServiceTypeClusterIP):
	case onlyExternal && row.Global:
		warnings = append(warnings, Warning{ReasonUnsupported,
			"annotation " + AnnotationType + " leaves the cluster IP, because a global Service needs one"})
	case onlyExternal:
		row.ClusterIPs = nil
	default:
		external = false
		warnings = append(warnings, Warning{ReasonInvalidAnnotation, fmt.Sprintf(
			"annotation %s has the value %.80q; allowed values are ClusterIP, NodePort, LoadBalancer; "+
				"the Service has only its cluster IP until this is fixed", AnnotationType, only)})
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
		row.RestrictedIPs = nil
		row.SourceRanges = nil
	}
	return warnings
}
