package watch

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/servicerow"
)

// Annotations of the AWS Load Balancer Controller.
const (
	awsAnnotations  = "service.beta.kubernetes.io/aws-load-balancer-"
	awsType         = awsAnnotations + "type"
	awsTargetType   = awsAnnotations + "nlb-target-type"
	awsScheme       = awsAnnotations + "scheme"
	awsTargetGroups = awsAnnotations + "target-group-attributes"
)

// keepBalancerAnnotations adds to kept those of all that preservesClientIPs, rangesOf and limitExposure read.
func keepBalancerAnnotations(all, kept map[string]string) map[string]string {
	read := []string{
		awsType, awsTargetType, awsScheme, awsTargetGroups,
		servicerow.AnnotationType, corev1.AnnotationLoadBalancerSourceRangesKey,
	}
	for key, value := range all {
		if value == "" || (!slices.Contains(read, key) && !servicerow.IsExposureMistake(key)) {
			continue
		}
		if kept == nil {
			kept = map[string]string{}
		}
		kept[key] = value
	}
	return kept
}

// preservesClientIPs reports whether a Service's internal load balancer sends packets
// straight to pods with the client's source IP. One that targets nodes is harmless, because
// replies return through kube-proxy.
func preservesClientIPs(s *corev1.Service) bool {
	a := s.Annotations
	targetsPods := a[awsTargetType] == "ip" || a[awsType] == "nlb-ip"
	if s.Spec.Type != corev1.ServiceTypeLoadBalancer || !targetsPods || a[awsScheme] == "internet-facing" {
		return false
	}

	// AWS cannot turn it off for UDP.
	hasUDP := slices.ContainsFunc(s.Spec.Ports, func(p corev1.ServicePort) bool { return p.Protocol == corev1.ProtocolUDP })
	return hasUDP || strings.Contains(a[awsTargetGroups], "preserve_client_ip.enabled=true")
}

// PreservingClientIPs names the Services whose load balancers send packets straight to pods
// with the client's source IP.
func PreservingClientIPs(s *Source) (names []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name := range s.services.preserving {
		names = append(names, name.String())
	}
	return names
}
