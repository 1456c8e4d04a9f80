package gateway

//lint:file-ignore SA1019 Some load balancers still read a Service's loadBalancerIP.

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
)

// Annotations of a generated Service.
const (
	// annotationOwner is the ID of the load balancer that the Service is for.
	annotationOwner = "causeway.io/generated-for"
	// annotationDigest covers what was applied. It reveals a field that is no
	// longer wanted, which looks like one that somebody else added.
	annotationDigest = "causeway.io/generated-digest"
	// Without annotationAWSBothProtocols, the AWS Load Balancer Controller silently
	// serves only one protocol of a port.
	annotationAWSBothProtocols = "service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener"
)

// wantedServices has a value for each Service that should exist.
var wantedServices = newTopic[struct{}]("wanted Services")

// serviceID names a load balancer's Service.
func (b *balancerRequest) serviceID() routing.ID {
	prefix := "causeway-" + strings.ToLower(b.age.id.Kind) + "-"
	return routing.ID{Kind: routing.KindService, Namespace: b.namespace, Name: shortName(prefix + b.age.id.Name)}
}

// shortName returns a DNS label for an object's name. A name that it has to
// change gets a hash, so that two objects do not get the same.
func shortName(name string) string {
	if len(name) <= validation.DNS1035LabelMaxLength && !strings.Contains(name, ".") {
		return name
	}
	suffix := "-" + digest([]byte(name))[:10]
	name = strings.ReplaceAll(name, ".", "-")
	return name[:min(len(name), validation.DNS1035LabelMaxLength-len(suffix))] + suffix
}

func digest(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:8])
}

// ownerReference returns nil for an object that no API server has stored.
func ownerReference(apiVersion string, o Object) *metav1.OwnerReference {
	if o.GetUID() == "" {
		return nil
	}
	return &metav1.OwnerReference{APIVersion: apiVersion, Kind: idOf(o).Kind, Name: o.GetName(), UID: o.GetUID(), Controller: new(true)}
}

func isGenerated(o Object) bool {
	return o.GetLabels()[LabelServiceProxy] == ServiceProxyName && o.GetAnnotations()[annotationOwner] != ""
}

// assignment is what Kubernetes and a load balancer gave a generated Service.
type assignment struct {
	owner      string
	clusterIPs []netip.Addr
	// delivered are those of addresses that packets still have as their
	// destination when they reach a node.
	addresses, delivered []netip.Addr
	hostnames            []string
	nodePorts            map[string]uint16
	healthCheck          routing.HealthCheck
	byMetalLB            bool
}

var assignments = newView(func(s *corev1.Service) assignment {
	a := assignment{owner: s.Annotations[annotationOwner], nodePorts: map[string]uint16{}}
	for _, text := range s.Spec.ClusterIPs {
		if ip, err := parseAddress(text); err == nil {
			a.clusterIPs = append(a.clusterIPs, ip)
		}
	}
	for _, p := range s.Spec.Ports {
		a.nodePorts[portName(cmp.Or(l4.Protocol(p.Protocol), l4.TCP), uint16(p.Port))] = uint16(p.NodePort)
	}
	if s.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return a
	}
	a.byMetalLB = s.Annotations["metallb.io/ip-allocated-from-pool"] != "" ||
		s.Annotations["metallb.universe.tf/ip-allocated-from-pool"] != ""
	if port := s.Spec.HealthCheckNodePort; port != 0 {
		a.healthCheck = routing.HealthCheck{Service: lb.Name{Namespace: s.Namespace, Name: s.Name}, Port: uint16(port)}
	}
	for _, in := range s.Status.LoadBalancer.Ingress {
		if ip, err := parseAddress(in.IP); err == nil && !slices.Contains(a.addresses, ip) {
			a.addresses = append(a.addresses, ip)
			if valueOr(in.IPMode, corev1.LoadBalancerIPModeVIP) == corev1.LoadBalancerIPModeVIP {
				a.delivered = append(a.delivered, ip)
			}
		}
		if in.Hostname != "" && !slices.Contains(a.hostnames, in.Hostname) {
			a.hostnames = append(a.hostnames, in.Hostname)
		}
	}
	return a
})

// assignment is empty unless the Service was generated for this load balancer.
func (b *balancerRequest) assignment(r *run) assignment {
	id := b.serviceID()
	if a, _ := assignments.get(r, id.Namespace, id.Name); a.owner == b.age.id.String() {
		return a
	}
	return assignment{}
}

// generateService asks for the Service to be applied if it is missing or differs.
func (b *balancerRequest) generateService(r *run) *problem {
	if len(b.ports) == 0 {
		b.keepService(r)
		return problemf(gatewayv1.GatewayReasonInvalid, "there is no valid listener")
	}
	id := b.serviceID()
	want := b.service(b.assignment(r).nodePorts)
	has := get[*corev1.Service](r, id.Namespace, id.Name)
	if has != nil && has.Annotations[annotationOwner] != want.Annotations[annotationOwner] {
		return problemf(gatewayv1.GatewayReasonNoResources, "%s exists and was not generated for %s: delete it, or rename one of them", id, b.age.id)
	}
	switch {
	case has == nil:
	case has.DeletionTimestamp != nil:
		return nil // it is created again once it is gone
	case has.Spec.Type == corev1.ServiceTypeLoadBalancer && want.Spec.Type == has.Spec.Type && has.Annotations[AnnotationLoadBalancerClass] != b.settings.class:
		// The class is immutable, so collectService deletes the Service. The
		// annotation is compared because a webhook may have set the field.
		return nil
	}
	wantedServices.publish(r, id, "", struct{}{})
	if has == nil || !sameService(has, want) {
		r.effects.services = append(r.effects.services, want)
	}
	return nil
}

// keepService leaves the Service of a load balancer that is not served as it is,
// so that a mistake in a manifest does not release its address.
func (b *balancerRequest) keepService(r *run) {
	if b.assignment(r).owner != "" {
		wantedServices.publish(r, b.serviceID(), "", struct{}{})
	}
}

// collectService deletes a generated Service that nothing wants.
func collectService(r *run, id routing.ID) {
	s := get[*corev1.Service](r, id.Namespace, id.Name)
	if wantedServices.count(r, id, "") == 0 && s.DeletionTimestamp == nil && !r.cfg.Standalone {
		r.effects.servicesGone = append(r.effects.servicesGone, id)
	}
}

// service takes the node ports that the Service has, by [portName].
func (b *balancerRequest) service(nodePorts map[string]uint16) *corev1.Service {
	id := b.serviceID()
	s := &corev1.Service{
		APIVersion: "v1", Kind: routing.KindService,
		Namespace: id.Namespace, Name: id.Name, Labels: map[string]string{}, Annotations: map[string]string{},
		Spec: corev1.ServiceSpec{Type: cmp.Or(b.serviceType, corev1.ServiceTypeLoadBalancer), IPFamilyPolicy: new(corev1.IPFamilyPolicyPreferDualStack)},
	}
	maps.Copy(s.Labels, b.labels)
	maps.Copy(s.Annotations, b.annotations)
	delete(s.Annotations, annotationDigest)
	delete(s.Annotations, AnnotationLoadBalancerClass)
	s.Labels[LabelServiceProxy] = ServiceProxyName
	s.Annotations[annotationOwner] = b.age.id.String()
	if b.owner != nil {
		s.OwnerReferences = []metav1.OwnerReference{*b.owner}
	}
	if b.settings.mode == Nodes {
		s.Spec.Type = corev1.ServiceTypeClusterIP
	}
	for _, p := range b.ports {
		port := corev1.ServicePort{
			Name:     strings.ToLower(string(p.Protocol)) + "-" + strconv.Itoa(int(p.Number)),
			Protocol: corev1.Protocol(p.Protocol), Port: int32(p.Number), TargetPort: intstr.FromInt32(int32(p.Number)),
		}
		if s.Spec.Type != corev1.ServiceTypeClusterIP {
			port.NodePort = int32(p.NodePort)
			// Its endpoints are the nodes, at the node port. For IP targets, AWS
			// opens the target port in their security groups.
			if target := cmp.Or(p.NodePort, nodePorts[portName(p.Protocol, p.Number)]); target != 0 {
				port.TargetPort = intstr.FromInt32(int32(target))
			}
		}
		s.Spec.Ports = append(s.Spec.Ports, port)
	}
	if s.Spec.Type != corev1.ServiceTypeClusterIP {
		s.Spec.ExternalTrafficPolicy = cmp.Or(b.trafficPolicy, corev1.ServiceExternalTrafficPolicyCluster)
	}
	if s.Spec.Type == corev1.ServiceTypeLoadBalancer {
		b.describeLoadBalancer(s)
	}
	encoded, _ := json.Marshal(s) // a Service always encodes
	s.Annotations[annotationDigest] = digest(encoded)
	return s
}

func (b *balancerRequest) describeLoadBalancer(s *corev1.Service) {
	if class := b.settings.class; class != "" {
		s.Spec.LoadBalancerClass = &class
		s.Annotations[AnnotationLoadBalancerClass] = class
	}
	if _, set := s.Annotations[annotationAWSBothProtocols]; !set && b.sharesPort() {
		s.Annotations[annotationAWSBothProtocols] = "true"
	}
	var requested []string
	for _, a := range b.addresses {
		requested = append(requested, a.String())
	}
	if len(requested) > 0 {
		s.Annotations[AnnotationRequestedIPs] = strings.Join(requested, ",")
	}
	if len(requested) == 1 {
		s.Spec.LoadBalancerIP = requested[0] // for other load balancers than the pool
	}
	// A cloud's firewall can drop these before they reach a node.
	for _, p := range b.settings.sourceRanges {
		if len(b.settings.trustedProxies) == 0 && b.settings.trustedHops == 0 {
			s.Spec.LoadBalancerSourceRanges = append(s.Spec.LoadBalancerSourceRanges, p.String())
		}
	}
}

// sharesPort reports whether a port number is used for both TCP and UDP.
func (b *balancerRequest) sharesPort() bool {
	protocols := map[uint16]l4.Protocol{}
	for _, p := range b.ports {
		if other, seen := protocols[p.Number]; seen && other != p.Protocol {
			return true
		}
		protocols[p.Number] = p.Protocol
	}
	return false
}

// sameService ignores what the API server and other controllers add.
func sameService(has, want *corev1.Service) bool {
	samePort := func(w corev1.ServicePort) bool {
		return slices.ContainsFunc(has.Spec.Ports, func(h corev1.ServicePort) bool {
			return h.Port == w.Port && h.Protocol == w.Protocol && (w.NodePort == 0 || h.NodePort == w.NodePort)
		})
	}
	return containsAll(has.Labels, want.Labels) && containsAll(has.Annotations, want.Annotations) &&
		has.Spec.Type == want.Spec.Type && (want.Spec.LoadBalancerIP == "" || has.Spec.LoadBalancerIP == want.Spec.LoadBalancerIP) &&
		!slices.ContainsFunc(want.Spec.Ports, func(p corev1.ServicePort) bool { return !samePort(p) })
}

func containsAll(has, want map[string]string) bool {
	for key, value := range want {
		if v, ok := has[key]; !ok || v != value {
			return false
		}
	}
	return true
}
