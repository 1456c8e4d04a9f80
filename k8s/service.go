package k8s

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/lb"
)

// Labels of Services that kube-proxy leaves alone, whatever their values are: one that a proxy of its own serves, and one that nobody shall serve
// (https://kubernetes.io/docs/reference/labels-annotations-taints/#servicekubernetesioservice-proxy-name).
const (
	labelServiceProxyName = "service.kubernetes.io/service-proxy-name"
	labelHeadless         = corev1.IsHeadlessService
)

// Reasons of the Events that a Service may get.
const (
	// ReasonInvalidAnnotation means that an annotation was rejected, so all of
	// the Service's Causeway annotations are ignored.
	ReasonInvalidAnnotation = "InvalidAnnotation"
	// ReasonNotGlobal means that the Service works locally but cannot be exported
	// to peers.
	ReasonNotGlobal = "NotGlobal"
	// ReasonUnsupported means that part of the Service has no effect.
	ReasonUnsupported = "Unsupported"
	// ReasonNoHealthyBackend means that no cluster has a backend for the global
	// Service. ReasonHealthyBackend reports the recovery.
	ReasonNoHealthyBackend = "NoHealthyBackend"
	ReasonHealthyBackend   = "HealthyBackend"
	// ReasonConflict means that clusters have conflicting declarations of the
	// global Service.
	ReasonConflict = "ConflictBetweenClusters"
)

// remark is what of a Service could not be honoured.
type remark struct {
	reason, message string
}

// refused tells whether the author has to change something; else it is Causeway that cannot do it.
func (r remark) refused() bool { return r.reason != ReasonUnsupported }

// serviceRow turns a Service, as the API server has it, into a row of the services table without its cluster. ok is false for one that is not
// Causeway's to serve: ExternalName, which is a matter of DNS, and one whose labels say so.
//
// Causeway's annotations count together or not at all. If one is refused, the Service goes on as it was before, former (nil if it is new, which then is
// neither global nor balanced at L7); what it is in Kubernetes' own terms always follows its spec. A row has no selector: EndpointSlices say which
// its backends are.
func serviceRow(s *corev1.Service, former *lb.Service) (row lb.Service, remarks []remark, ok bool) {
	_, others := s.Labels[labelServiceProxyName]
	_, nobodys := s.Labels[labelHeadless]
	nobodys = nobodys && s.Spec.ClusterIP != corev1.ClusterIPNone // Of one that is headless in truth names lead to the backends, in all clusters.
	if s.Spec.Type == corev1.ServiceTypeExternalName || others || nobodys {
		return lb.Service{}, nil, false
	}
	row = lb.Service{
		Name:          lb.Name{Namespace: s.Namespace, Name: s.Name},
		Affinity:      lb.AffinityNone,
		Headless:      s.Spec.ClusterIP == corev1.ClusterIPNone,
		InternalLocal: s.Spec.InternalTrafficPolicy != nil && *s.Spec.InternalTrafficPolicy == corev1.ServiceInternalTrafficPolicyLocal,
		ExternalLocal: s.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal,

		HealthCheckNodePort: uint16(s.Spec.HealthCheckNodePort),
		SessionAffinity:     sessionAffinity(&s.Spec),
	}
	unsupported := func(format string, args ...any) {
		remarks = append(remarks, remark{ReasonUnsupported, fmt.Sprintf(format, args...)})
	}
	for _, p := range s.Spec.Ports {
		port, supported := rowPort(p)
		if !supported {
			unsupported("port %d/%s has no effect: only TCP and UDP are balanced", p.Port, p.Protocol)
			continue
		}
		row.Ports = append(row.Ports, port)
	}
	if !row.Headless {
		row.ClusterIPs = parseAddresses(s.Spec.ClusterIPs, "clusterIPs", unsupported)
		row.ExternalIPs, row.RestrictedIPs = externalIPs(s, unsupported)
		if len(row.RestrictedIPs) > 0 {
			row.SourceRanges = sourceRanges(s.Spec.LoadBalancerSourceRanges, unsupported)
		}
	}
	remarks = append(remarks, annotate(&row, s.Annotations, former)...)
	return row, remarks, true
}

func sessionAffinity(spec *corev1.ServiceSpec) uint32 {
	if spec.SessionAffinity != corev1.ServiceAffinityClientIP {
		return 0
	}
	if c := spec.SessionAffinityConfig; c != nil && c.ClientIP != nil && c.ClientIP.TimeoutSeconds != nil {
		return uint32(*c.ClientIP.TimeoutSeconds)
	}
	return uint32(corev1.DefaultClientIPServiceAffinitySeconds)
}

func rowPort(p corev1.ServicePort) (lb.ServicePort, bool) {
	protocol, err := convertProtocol(p.Protocol)
	if err != nil {
		return lb.ServicePort{}, false
	}
	port := lb.ServicePort{Name: p.Name, Protocol: protocol, Port: uint16(p.Port), NodePort: uint16(p.NodePort)}
	if p.AppProtocol != nil {
		port.AppProtocol = *p.AppProtocol
	}
	switch {
	case p.TargetPort.Type == intstr.String: // slices have its number
	case p.TargetPort.IntVal != 0:
		port.TargetPort = uint16(p.TargetPort.IntVal)
	default: // a headless Service's may be missing
		port.TargetPort = port.Port
	}
	return port, true
}

// externalIPs are those that a load balancer leads to the nodes unchanged, and spec.externalIPs, which everybody may use. Restricted are the others, if the
// Service has source ranges.
func externalIPs(s *corev1.Service, unsupported func(string, ...any)) (addresses, restricted []netip.Addr) {
	addresses = parseAddresses(s.Spec.ExternalIPs, "externalIPs", unsupported)
	if s.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return addresses, nil
	}
	var texts []string
	for _, ingress := range s.Status.LoadBalancer.Ingress {
		if ingress.IP != "" && (ingress.IPMode == nil || *ingress.IPMode == corev1.LoadBalancerIPModeVIP) {
			texts = append(texts, ingress.IP)
		}
	}
	for _, a := range parseAddresses(texts, "loadBalancer.ingress", unsupported) {
		if slices.Contains(addresses, a) {
			continue
		}
		addresses = append(addresses, a)
		if len(s.Spec.LoadBalancerSourceRanges) > 0 {
			restricted = append(restricted, a)
		}
	}
	return addresses, restricted
}

// sourceRanges reads spec.loadBalancerSourceRanges. The API server allows spaces around them, and bits beyond a prefix. In place of one that cannot be read there is
// one that nobody is in: its family stays restricted.
func sourceRanges(texts []string, unsupported func(string, ...any)) (ranges []netip.Prefix) {
	for _, text := range texts {
		r, err := netip.ParsePrefix(strings.TrimSpace(text))
		if err != nil {
			unsupported("loadBalancerSourceRanges %.80q allows no clients: %v", text, err)
			r = netip.PrefixFrom(netip.IPv4Unspecified(), 32)
			if strings.Contains(text, ":") {
				r = netip.PrefixFrom(netip.IPv6Unspecified(), 128)
			}
		}
		ranges = append(ranges, r.Masked())
	}
	return ranges
}

// parseAddresses reads the addresses of a field, less those that cannot be a service's.
func parseAddresses(texts []string, field string, unsupported func(string, ...any)) (addresses []netip.Addr) {
	for _, text := range texts {
		a, err := netip.ParseAddr(text)
		if err == nil {
			a = a.Unmap()
			err = lb.CheckAddress(a)
		}
		switch {
		case err != nil:
			unsupported("%s %.80q is not served: %v", field, text, err)
		case !slices.Contains(addresses, a):
			addresses = append(addresses, a)
		}
	}
	return addresses
}

// annotate adds what a Service's annotations say, or what they said before if they are refused.
func annotate(row *lb.Service, annotations map[string]string, former *lb.Service) (remarks []remark) {
	// Read as an allow list, a deny list would admit exactly the wrong clients.
	if strings.EqualFold(annotations["service.cilium.io/src-ranges-policy"], "deny") {
		row.SourceRanges = nil
	}
	annotations, warnings := lb.NormalizeAnnotations(ourAnnotations(annotations))
	for _, warning := range warnings {
		remarks = append(remarks, remark{ReasonUnsupported, warning})
	}
	ours := ourAnnotations(annotations)
	switch options, err := lb.ParseAnnotations(ours); {
	case err == nil:
		row.Global, row.Shared, row.Affinity, row.Annotations = options.Global, options.Shared, options.Affinity, ours
	case former == nil:
		remarks = append(remarks, remark{ReasonInvalidAnnotation, fmt.Sprintf("%v; all of the Service's annotations are ignored until this is fixed", err)})
	default:
		row.Global, row.Shared, row.Affinity, row.Annotations = former.Global, former.Shared, former.Affinity, former.Annotations
		remarks = append(remarks, remark{ReasonInvalidAnnotation, fmt.Sprintf("%v; the Service's previous annotations apply until this is fixed", err)})
	}
	if !row.Global {
		return remarks
	}
	stored := row.Exported()
	stored.Cluster, stored.ClusterID = strings.Repeat("c", 63), 255
	if err := lb.CheckService(stored); err != nil {
		row.Global, row.Shared = false, false
		remarks = append(remarks, remark{ReasonNotGlobal, fmt.Sprintf("the Service is not global: %v", err)})
	}
	return remarks
}

// poolAnnotations request addresses from the pool. Only the controller reads them.
var poolAnnotations = []string{"causeway.io/load-balancer-ips", "lbipam.cilium.io/ips", "io.cilium/lb-ipam-ips"}

// ourAnnotations are those that mean something to Causeway, or are meant to.
func ourAnnotations(annotations map[string]string) map[string]string {
	var ours map[string]string
	for key, value := range annotations {
		if slices.Contains(poolAnnotations, key) {
			continue
		}
		if strings.HasPrefix(key, "service.cilium.io/") || strings.HasPrefix(key, "io.cilium/") || strings.HasPrefix(key, "causeway.io/") ||
			strings.HasPrefix(key, "lbipam.cilium.io/") {
			if ours == nil {
				ours = map[string]string{}
			}
			ours[key] = value
		}
	}
	return ours
}
