// Package servicerow converts a Kubernetes Service to a row of the Services table, and
// explains the settings that it cannot honor. It does no I/O.
package servicerow

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/internal/annotations"
	"causeway/internal/validate"
	"causeway/k8s/internal/fields"
	"causeway/lb"
)

const (
	// LabelServiceProxyName means that another proxy serves the Service, whatever its value
	// (https://kubernetes.io/docs/reference/labels-annotations-taints/#servicekubernetesioservice-proxy-name).
	LabelServiceProxyName = "service.kubernetes.io/service-proxy-name"
	// LabelHeadless counts only on EndpointSlices, as for kube-proxy.
	LabelHeadless = corev1.IsHeadlessService
)

// Reasons of the Events that a Service may get.
const (
	// ReasonInvalidAnnotation means that an annotation was rejected; see [lb.SalvageAnnotations].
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
	// ReasonFailedOver means that a cluster can no longer serve a global Service, and others
	// do. ReasonMoved is the same for a drain, and ReasonRecovered ends either. ReasonFlapping
	// replaces all three while the Service keeps changing.
	ReasonFailedOver = "FailedOver"
	ReasonMoved      = "Moved"
	ReasonRecovered  = "Recovered"
	ReasonFlapping   = "Flapping"
	// ReasonConflict means that clusters have conflicting declarations of the
	// global Service.
	ReasonConflict = "ConflictBetweenClusters"
	// ReasonMisconfigured means that a valid annotation is probably an [lb.Mistake].
	ReasonMisconfigured = "Misconfigured"
)

// Warning describes a part of a Service that cannot be applied.
type Warning struct {
	Reason, Message string
}

// IsUserError reports whether the Service's author must fix something, as opposed
// to a limitation of Causeway.
func (r Warning) IsUserError() bool { return r.Reason != ReasonUnsupported }

// Convert converts a Kubernetes Service to a row of the services table,
// without its cluster. ok is false if Causeway must not serve it, because it
// has type ExternalName or its labels opt out.
//
// The row has no selector, because its backends come from EndpointSlices.
func Convert(s *corev1.Service) (row lb.Service, warnings []Warning, ok bool) {
	_, hasOtherProxy := s.Labels[LabelServiceProxyName]
	if hasOtherProxy || s.Spec.Type == corev1.ServiceTypeExternalName {
		return lb.Service{}, nil, false
	}

	row = lb.Service{
		Name:     lb.Name{Namespace: s.Namespace, Name: s.Name},
		Affinity: lb.AffinityNone,
		Headless: s.Spec.ClusterIP == corev1.ClusterIPNone,
		InternalLocal: s.Spec.InternalTrafficPolicy != nil &&
			*s.Spec.InternalTrafficPolicy == corev1.ServiceInternalTrafficPolicyLocal,
		ExternalLocal: s.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal,

		HealthCheckNodePort: uint16(s.Spec.HealthCheckNodePort),
		TrafficDistribution: fields.Value(s.Spec.TrafficDistribution),
		SessionAffinity:     SessionAffinity(&s.Spec),
	}
	row.PublishNotReady = row.Headless && s.Spec.PublishNotReadyAddresses
	unsupported := func(format string, args ...any) {
		warnings = append(warnings, Warning{ReasonUnsupported, fmt.Sprintf(format, args...)})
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
			row.SourceRanges = sourceRanges(rangesOf(s), unsupported)
		}
	}

	warnings = append(warnings, annotate(&row, s.Annotations, s.Labels)...)
	warnings = append(warnings, limitExposure(&row, s)...)
	return row, warnings, true
}

func SessionAffinity(spec *corev1.ServiceSpec) uint32 {
	if spec.SessionAffinity != corev1.ServiceAffinityClientIP {
		return 0
	}
	if c := spec.SessionAffinityConfig; c != nil && c.ClientIP != nil && c.ClientIP.TimeoutSeconds != nil {
		return uint32(*c.ClientIP.TimeoutSeconds)
	}
	return uint32(corev1.DefaultClientIPServiceAffinitySeconds)
}

func rowPort(p corev1.ServicePort) (lb.ServicePort, bool) {
	protocol, err := fields.Protocol(p.Protocol)
	if err != nil {
		return lb.ServicePort{}, false
	}

	port := lb.ServicePort{
		Name: p.Name, Protocol: protocol, Port: uint16(p.Port), NodePort: uint16(p.NodePort),
	}
	if p.AppProtocol != nil {
		port.AppProtocol = *p.AppProtocol
	}

	switch {
	case p.TargetPort.Type == intstr.String: // the number comes from the slices
	case p.TargetPort.IntVal != 0:
		port.TargetPort = uint16(p.TargetPort.IntVal)
	default: // a headless Service may omit it
		port.TargetPort = port.Port
	}
	return port, true
}

// externalIPs returns spec.externalIPs and the load balancer IPs that reach the
// nodes without DNAT. If the Service has source ranges, only the latter are
// restricted.
func externalIPs(
	s *corev1.Service, unsupported func(string, ...any),
) (addresses, restricted []netip.Addr) {
	addresses = parseAddresses(s.Spec.ExternalIPs, "externalIPs", unsupported)
	if s.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return addresses, nil
	}

	var texts []string
	for _, ingress := range s.Status.LoadBalancer.Ingress {
		isVIP := ingress.IPMode == nil || *ingress.IPMode == corev1.LoadBalancerIPModeVIP
		if ingress.IP != "" && isVIP {
			texts = append(texts, ingress.IP)
		}
	}

	for _, a := range parseAddresses(texts, "loadBalancer.ingress", unsupported) {
		if slices.Contains(addresses, a) {
			continue
		}
		addresses = append(addresses, a)
		if len(rangesOf(s)) > 0 {
			restricted = append(restricted, a)
		}
	}
	return addresses, restricted
}

// WithoutExternalIPs returns s or a copy of it, without spec.externalIPs. Whoever may
// create a Service can divert any address's traffic with those (CVE-2020-8554).
func WithoutExternalIPs(s *corev1.Service) (*corev1.Service, []Warning) {
	if len(s.Spec.ExternalIPs) == 0 {
		return s, nil
	}

	without := *s
	without.Spec.ExternalIPs = nil
	return &without, []Warning{{ReasonUnsupported,
		"externalIPs has no effect, because this cluster sets loadBalancer.ignoreExternalIPs: use type LoadBalancer"}}
}

// rangesOf returns spec.loadBalancerSourceRanges or else, as cloud load balancers do, the
// annotation that preceded it.
func rangesOf(s *corev1.Service) []string {
	list := strings.TrimSpace(s.Annotations[corev1.AnnotationLoadBalancerSourceRangesKey])
	if len(s.Spec.LoadBalancerSourceRanges) > 0 || list == "" {
		return s.Spec.LoadBalancerSourceRanges
	}
	return strings.Split(list, ",")
}

// sourceRanges parses a Service's source ranges. The API server allows
// surrounding spaces and host bits. An invalid range is replaced by one that
// matches no client, so that its family stays restricted.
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

// parseAddresses parses a field's addresses, skipping invalid service IPs.
func parseAddresses(
	texts []string, field string, unsupported func(string, ...any),
) (addresses []netip.Addr) {
	for _, text := range texts {
		a, err := netip.ParseAddr(text)
		if err == nil {
			a = a.Unmap()
			err = validate.Address(a)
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

// maxInvalidAnnotations limits a Service's Events about them.
const maxInvalidAnnotations = 8

// annotate applies a Service's annotations to row.
func annotate(row *lb.Service, annotations, labels map[string]string) (all []Warning) {
	annotations, warnings := lb.NormalizeAnnotations(OurAnnotations(annotations))
	for _, warning := range warnings {
		all = append(all, Warning{ReasonUnsupported, warning})
	}

	ours := OurAnnotations(annotations)
	// limitExposure reports these.
	maps.DeleteFunc(ours, func(key, _ string) bool { return IsExposureMistake(key) })
	if ours[lb.AnnotationImport] != "" {
		labels = nil // A derived Service has the labels that a peer exports.
	}

	valid, messages := lb.SalvageAnnotations(ours, lb.AmongLabels(labels, ours)...)
	for _, message := range messages[:min(len(messages), maxInvalidAnnotations)] {
		all = append(all, Warning{ReasonInvalidAnnotation, message})
	}

	options, _ := lb.ParseAnnotations(valid) // They are valid.
	row.Global = options.Global
	row.Shared = options.Shared
	row.Affinity = options.Affinity
	if len(valid) > 0 {
		row.Annotations = valid
	}

	if !row.Global {
		return all
	}

	// The row has no cluster yet, so check it with the longest name and the highest ID.
	stored := row.Exported()
	stored.Cluster = strings.Repeat("c", 63)
	stored.ClusterID = 255
	if err := lb.CheckService(stored); err != nil {
		row.Global = false
		row.Shared = false
		all = append(all, Warning{ReasonNotGlobal, fmt.Sprintf("the Service is not global: %v",
			err)})
	}
	return all
}

// OurAnnotations returns the annotations with a Causeway or Cilium prefix, except
// those that only the controller reads, which peers would reject.
func OurAnnotations(all map[string]string) map[string]string {
	var ours map[string]string
	for key, value := range all {
		a, known := annotations.Lookup(key)
		if known && a.Use == annotations.Local && slices.Contains(a.On, "Service") {
			continue
		}
		if strings.HasPrefix(key, "service.cilium.io/") || strings.HasPrefix(key, "io.cilium/") ||
			strings.HasPrefix(key, "causeway.io/") || strings.HasPrefix(key, "lbipam.cilium.io/") ||
			lb.HasMistypedPrefix(key) {
			if ours == nil {
				ours = map[string]string{}
			}
			ours[key] = value
		}
	}
	return ours
}
