package manifest

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/validate/content"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/k8s/internal/fields"
	"causeway/lb"
	"causeway/lb/globaldns/declare"
)

// convert turns a Service into a Declaration. Its error names the unsupported
// field.
func convert(s *corev1.Service, exported bool) (Declaration, error) {
	if err := checkSupported(&s.Spec); err != nil {
		return Declaration{}, err
	}
	if problems := validation.IsDNS1123Label(s.Name); len(problems) > 0 {
		return Declaration{}, fmt.Errorf("metadata.name %.80q: %s", s.Name, strings.Join(problems, ", "))
	}
	if declare.Annotated(s.Annotations) {
		return Declaration{}, fmt.Errorf("annotation %s needs a LoadBalancer Service, and so Kubernetes: "+
			"put it on a Gateway or an Ingress instead", declare.Annotation)
	}
	annotations, warnings := lb.NormalizeAnnotations(s.Annotations)
	service := lb.Service{Name: lb.Name{Namespace: s.Namespace, Name: s.Name}, Annotations: annotations}
	if exported {
		service = service.WithExport()
	}
	options, err := lb.ParseAnnotations(service.Annotations)
	if err != nil {
		return Declaration{}, err
	}
	if err := checkSelector(s.Spec.Selector); err != nil {
		return Declaration{}, err
	}
	ports, err := convertPorts(s.Spec.Ports)
	if err != nil {
		return Declaration{}, err
	}
	ips, err := clusterIPs(&s.Spec)
	if err != nil {
		return Declaration{}, err
	}
	families, err := convertFamilies(&s.Spec, ips)
	if err != nil {
		return Declaration{}, err
	}

	service.Global = options.Global
	service.Shared = options.Shared
	service.Affinity = options.Affinity
	service.ClusterIPs = ips
	service.Ports = ports
	service.Selector = s.Spec.Selector
	service.TrafficDistribution = fields.Value(s.Spec.TrafficDistribution)
	if service.TrafficDistribution != "" && !service.Global {
		return Declaration{}, fmt.Errorf(`spec.trafficDistribution needs the annotation %s: "true" outside Kubernetes`,
			lb.AnnotationGlobal)
	}
	return Declaration{Service: service, Families: families, Warnings: warnings}, checkStorable(service)
}

// checkStorable rejects a service that could be too large to store, assuming
// the longest cluster name and addresses.
func checkStorable(s lb.Service) error {
	s.Cluster = strings.Repeat("c", 63)
	s.ClusterID = 255
	if len(s.ClusterIPs) < 2 { // more may be allocated
		s.ClusterIPs = []netip.Addr{netip.AddrFrom4([4]byte{100, 127, 255, 255}), longAddress}
	}
	return lb.CheckService(s)
}

// longAddress has the longest possible text form.
var longAddress = netip.MustParseAddr("fdff:ffff:ffff:ffff:ffff:ffff:ffff:ffff")

// checkSupported rejects fields that would have no effect. It accepts the
// defaults that the API server fills in.
func checkSupported(spec *corev1.ServiceSpec) error {
	if err := checkType(spec); err != nil {
		return err
	}
	if a := spec.SessionAffinity; a != "" && a != corev1.ServiceAffinityNone {
		return fmt.Errorf("spec.sessionAffinity %.80q needs Kubernetes, which this cluster does not have: remove it", a)
	}
	if p := spec.InternalTrafficPolicy; p != nil && *p != corev1.ServiceInternalTrafficPolicyCluster {
		return fmt.Errorf("spec.internalTrafficPolicy %.80q needs Kubernetes, which this cluster does not have: remove it", *p)
	}
	if spec.PublishNotReadyAddresses {
		return errors.New(
			"spec.publishNotReadyAddresses needs Kubernetes, which this cluster does not have: remove it")
	}
	if d := spec.TrafficDistribution; d != nil && lb.ParseDistribution(*d) == lb.Anywhere {
		return fmt.Errorf("spec.trafficDistribution %.80q is not known: use PreferSameZone or PreferSameNode", *d)
	}
	return nil
}

func checkType(spec *corev1.ServiceSpec) error {
	switch spec.Type {
	case "", corev1.ServiceTypeClusterIP:
	case corev1.ServiceTypeExternalName:
		return errors.New("spec.type ExternalName is a DNS alias without backends, which Causeway does not serve")
	case corev1.ServiceTypeNodePort, corev1.ServiceTypeLoadBalancer:
		return fmt.Errorf("spec.type %s needs Kubernetes, which this cluster does not have: use ClusterIP, and "+
			"a Gateway with a TCPRoute or an HTTPRoute for clients outside the mesh", spec.Type)
	default:
		return fmt.Errorf("spec.type %.80q is not known, only ClusterIP is available", spec.Type)
	}
	for _, field := range []struct {
		name string
		set  bool
	}{
		{"externalName", spec.ExternalName != ""},
		{"externalIPs", len(spec.ExternalIPs) > 0},
		{"externalTrafficPolicy", spec.ExternalTrafficPolicy != ""},
		//lint:ignore SA1019 Services and load balancers still use it.
		{"loadBalancerIP", spec.LoadBalancerIP != ""},
		{"loadBalancerClass", spec.LoadBalancerClass != nil},
		{"loadBalancerSourceRanges", len(spec.LoadBalancerSourceRanges) > 0},
		{"allocateLoadBalancerNodePorts", spec.AllocateLoadBalancerNodePorts != nil},
		{"healthCheckNodePort", spec.HealthCheckNodePort != 0},
	} {
		if field.set {
			return fmt.Errorf("spec.%s has no effect on a Service of type ClusterIP: remove it", field.name)
		}
	}
	return nil
}

func checkSelector(selector map[string]string) error {
	if len(selector) > lb.MaxSelector {
		return fmt.Errorf("spec.selector has %d labels, at most %d are allowed", len(selector), lb.MaxSelector)
	}
	for key, value := range selector {
		problems := append(content.IsLabelKey(key), content.IsLabelValue(value)...)
		if len(problems) > 0 {
			return fmt.Errorf("spec.selector %.80q: %.80q: %s", key, value, strings.Join(problems, ", "))
		}
	}
	return nil
}

func convertPorts(ports []corev1.ServicePort) ([]lb.ServicePort, error) {
	if len(ports) == 0 {
		return nil, errors.New("spec.ports is missing")
	}
	converted := make([]lb.ServicePort, len(ports))
	for i, p := range ports {
		port, err := convertPort(p)
		if err != nil {
			return nil, fmt.Errorf("spec.ports[%d]: %w", i, err)
		}
		converted[i] = port
	}
	if err := lb.CheckPorts(converted); err != nil {
		return nil, fmt.Errorf("spec.ports: %w", err)
	}
	return converted, nil
}

func convertPort(p corev1.ServicePort) (lb.ServicePort, error) {
	protocol, err := fields.Protocol(p.Protocol)
	if err != nil {
		return lb.ServicePort{}, err
	}
	port, err := portNumber("port", p.Port)
	if err != nil {
		return lb.ServicePort{}, err
	}
	if p.NodePort != 0 {
		return lb.ServicePort{}, errors.New("nodePort has no effect on a Service of type ClusterIP: remove it")
	}
	converted := lb.ServicePort{Name: p.Name, Protocol: protocol, Port: port}
	switch zero := (intstr.IntOrString{}); {
	case p.TargetPort == zero:
		converted.TargetPort = port
	case p.TargetPort.Type == intstr.String:
		converted.TargetName = p.TargetPort.StrVal
		if problems := validation.IsValidPortName(converted.TargetName); len(problems) > 0 {
			return lb.ServicePort{}, fmt.Errorf("targetPort %.80q must be a number without quotes, or a name that %s",
				converted.TargetName, problems[0])
		}
	default:
		if converted.TargetPort, err = portNumber("targetPort", p.TargetPort.IntVal); err != nil {
			return lb.ServicePort{}, err
		}
	}
	if p.AppProtocol != nil {
		if problems := content.IsLabelKey(*p.AppProtocol); len(problems) > 0 {
			return lb.ServicePort{}, fmt.Errorf("appProtocol %.80q: %s", *p.AppProtocol, strings.Join(problems, ", "))
		}
		converted.AppProtocol = *p.AppProtocol
	}
	return converted, nil
}

func portNumber(field string, n int32) (uint16, error) {
	if problems := validation.IsValidPortNum(int(n)); len(problems) > 0 {
		return 0, fmt.Errorf("%s %d: %s", field, n, strings.Join(problems, ", "))
	}
	return uint16(n), nil
}
