package install

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"causeway/internal/installopt"
	"causeway/k8s/watch"
	"causeway/tunnel/transit"
)

const transitComponent = "transit"

// The values of Transit.Service.
const (
	TransitLoadBalancer = corev1.ServiceTypeLoadBalancer
	TransitNodePort     = corev1.ServiceTypeNodePort
)

// Transit exposes the transit port, which peers dial if they cannot reach the
// nodes. A cluster that only dials out needs at most a proxy.
type Transit struct {
	// Service is the type of the Service that leads to the transit nodes:
	// LoadBalancer, NodePort, or empty for none.
	Service corev1.ServiceType `json:"service,omitempty"`
	// ServicePort is the load balancer's port. 0 means that of the nodes.
	ServicePort uint16 `json:"servicePort,omitempty"`
	// TCPOnly is for load balancers that cannot serve UDP beside TCP.
	TCPOnly bool `json:"tcpOnly,omitempty"`
	// Annotations of the Service configure a cloud's load balancer.
	Annotations map[string]string `json:"annotations,omitempty"`
	// Addresses are what peers dial, each HOST:PORT. The default is the Service's.
	Addresses []string `json:"addresses,omitempty"`
	// Hub relays between all transit peers that agree to it.
	Hub bool `json:"hub,omitempty"`
	TransitProxy
}

func (t Transit) check() error {
	if !slices.Contains([]corev1.ServiceType{
		"", corev1.ServiceTypeLoadBalancer, corev1.ServiceTypeNodePort,
	}, t.Service) {
		return fmt.Errorf("--transit %q: want loadbalancer, nodeport or off", t.Service)
	}
	if t.Service == "" && (t.ServicePort != 0 || t.TCPOnly || len(t.Annotations) > 0) {
		return errors.New("--transit-service-port, --transit-tcp-only and --transit-annotation require --transit")
	}
	if problems := apivalidation.ValidateAnnotations(t.Annotations,
		field.NewPath("--transit-annotation")); len(problems) > 0 {
		return problems[0]
	}
	shape := regexp.MustCompile("^" + installopt.HostPortPattern + "$")
	for _, address := range t.Addresses {
		_, port, _ := net.SplitHostPort(address)
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || !shape.MatchString(address) {
			return fmt.Errorf("--transit-address %q: want HOST:PORT, such as mesh.example.com:7970", address)
		}
	}
	return t.TransitProxy.check()
}

func (o *Options) transitObjects() []runtime.Object {
	if o.Transit.Service == "" {
		return nil
	}
	t := o.Transit
	if t.Service == TransitLoadBalancer && !t.TCPOnly {
		t.Annotations = map[string]string{awsBothProtocols: "true"}
		maps.Copy(t.Annotations, o.Transit.Annotations)
	}
	return o.values().transitObjects(t)
}

// transitObjects has a Service without a selector. The controller writes its
// endpoints, which stay while an agent restarts, as the relay does.
func (v values) transitObjects(t Transit) []runtime.Object {
	service := &corev1.Service{
		ObjectMeta: v.meta(watch.TransitService, transitComponent), Spec: corev1.ServiceSpec{Type: t.Service},
	}
	service.Annotations = t.Annotations
	// A load balancer then checks which nodes to use. A node port must work on all.
	if t.Service != corev1.ServiceTypeNodePort {
		service.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
	}
	port := corev1.ServicePort{
		Port: int32(cmp.Or(t.ServicePort, v.ports.Transit)), TargetPort: intstr.FromInt32(int32(v.ports.Transit)),
	}
	port.Name = "tcp"
	port.Protocol = corev1.ProtocolTCP
	service.Spec.Ports = []corev1.ServicePort{port}
	if !t.TCPOnly {
		port.Name = "udp"
		port.Protocol = corev1.ProtocolUDP
		service.Spec.Ports = append(service.Spec.Ports, port)
	}
	return []runtime.Object{
		&rbacv1.Role{ObjectMeta: v.meta(watch.TransitService, transitComponent), Rules: []rbacv1.PolicyRule{
			named(rule("discovery.k8s.io", []string{"endpointslices"}, "create", "patch"), watch.TransitService),
		}},
		&rbacv1.RoleBinding{
			ObjectMeta: v.meta(watch.TransitService, transitComponent),
			RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: watch.TransitService},
			Subjects: []rbacv1.Subject{
				{Kind: rbacv1.ServiceAccountKind, Name: ControllerName, Namespace: v.namespace},
			},
		},
		service,
	}
}

const transitPortPlaceholder = 54399

func (v values) transitPart() chartPart {
	return chartPart{"(.Values.transit).service", v.transitObjects(Transit{
		Service: "x-transitService-x", ServicePort: transitPortPlaceholder,
		Annotations: map[string]string{"x-transitAnnotations-x": ""},
	})}
}

// transitReplacements must precede those of the ports.
func transitReplacements() []replacement {
	return []replacement{
		{regexp.MustCompile(`(?m)^( *)annotations:\n *x-transitAnnotations-x: ""$`),
			`${1}{{- $$both := and (eq .Values.transit.service "LoadBalancer") (not .Values.transit.tcpOnly) }}` + "\n" +
				`${1}{{- $$defaults := ternary (dict "` + awsBothProtocols + `" "true") dict $$both }}` + "\n" +
				"${1}{{- with mergeOverwrite $$defaults (.Values.transit.annotations | default dict) }}\n" +
				"${1}annotations: {{ toJson . }}\n${1}{{- end }}"},
		{regexp.MustCompile(`(?m)^( *)externalTrafficPolicy: Local$`),
			"${1}{{- if eq .Values.transit.service \"LoadBalancer\" }}\n${0}\n${1}{{- end }}"},
		{regexp.MustCompile(fmt.Sprintf(`(?m)^( *)- name: udp\n *port: %d\n.*\n.*$`, transitPortPlaceholder)),
			"${1}{{- if not .Values.transit.tcpOnly }}\n${0}\n${1}{{- end }}"},
		action(strconv.Itoa(transitPortPlaceholder),
			valueAt("transit.servicePort")+" | int | default "+portAt("ports.transit", transit.DefaultPort)),
		replaceWhole("x-transitService-x", ".Values.transit.service"),
	}
}
