package controller

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"

	"causeway/internal/annotations"
	"causeway/k8s/controller/pool"
	"causeway/lb/gateway"
)

// requestAnnotations list requested addresses, in order of precedence.
var requestAnnotations = annotations.Names("pool")

// relevant reports whether a Service may need or have a load balancer IP.
func relevant(s *corev1.Service) bool {
	return s != nil && (s.Spec.Type == corev1.ServiceTypeLoadBalancer ||
		meta.FindStatusCondition(s.Status.Conditions, pool.ConditionAssigned) != nil)
}

// requestOf describes a Service to the allocator.
func requestOf(s *corev1.Service, p pool.Pool) (pool.Service, []pool.Problem) {
	class := s.Spec.LoadBalancerClass
	request := pool.Service{
		Name: s.Namespace + "/" + s.Name, Created: s.CreationTimestamp.Time,
		Wanted: s.Spec.Type == corev1.ServiceTypeLoadBalancer && !p.Empty() &&
			(class == nil || *class == gateway.PoolClass) && !pool.AssignedByOther(s),
	}
	request.Required = s.Spec.IPFamilyPolicy != nil && *s.Spec.IPFamilyPolicy == corev1.IPFamilyPolicyRequireDualStack
	for _, family := range s.Spec.IPFamilies {
		request.Families = append(request.Families, pool.Family(family))
	}
	for _, in := range s.Status.LoadBalancer.Ingress {
		if ip, err := netip.ParseAddr(in.IP); err == nil {
			request.Status = append(request.Status, ip)
		}
	}
	if p.Empty() && class != nil && *class == gateway.PoolClass {
		return request, []pool.Problem{{
			Reason: pool.ReasonUnavailable, Message: "There is no address pool: configure one with --address-pool",
		}}
	}
	problems := ignoredSettings(s, p, request.Wanted)
	annotation := requestAnnotation(s)
	var err error
	request.Requested, err = requestedIPs(s, annotation)
	unrequested := func(ip netip.Addr) bool { return !slices.Contains(request.Requested, ip) }
	// MetalLB's annotation may be a leftover, so it moves no address that is in use.
	if request.Wanted && strings.HasPrefix(annotation, "metallb.") && slices.ContainsFunc(request.Status, unrequested) {
		problems = append(problems, pool.Problem{Reason: reasonIgnored, Message: fmt.Sprintf("The annotation %s is "+
			"ignored, because the Service already has another address: use %s to move it",
			annotation, gateway.AnnotationRequestedIPs)})
		request.Requested, err = requestedIPs(s, "")
	}
	if err == nil && len(request.Requested)+len(request.Status) == 0 {
		err = checkPrivatePool(s)
	}
	if err != nil && request.Wanted {
		request.Frozen = true
		problems = append(problems, pool.Problem{Reason: "InvalidAddressRequest", Message: err.Error()})
	}
	return request, problems
}

// requestAnnotation returns the annotation with which a Service requests addresses, or "".
func requestAnnotation(s *corev1.Service) string {
	if i := slices.IndexFunc(requestAnnotations, func(name string) bool { return s.Annotations[name] != "" }); i >= 0 {
		return requestAnnotations[i]
	}
	return ""
}

// requestedIPs parses an annotation or, if that is "", spec.loadBalancerIP.
func requestedIPs(s *corev1.Service, annotation string) (ips []netip.Addr, err error) {
	source := "spec.loadBalancerIP"
	//lint:ignore SA1019 Services and load balancers still use it.
	text := s.Spec.LoadBalancerIP
	if annotation != "" {
		source = "annotation " + annotation
		text = s.Annotations[annotation]
	}
	if text == "" {
		return nil, nil
	}
	const most = 16
	for field := range strings.SplitSeq(text, ",") {
		ip, err := netip.ParseAddr(strings.TrimSpace(field))
		if err != nil || len(ips) == most {
			return nil, fmt.Errorf("%s is %.200q: expected up to %d IP addresses, separated by commas",
				source, text, most)
		}
		ips = append(ips, ip.Unmap())
	}
	return ips, nil
}
