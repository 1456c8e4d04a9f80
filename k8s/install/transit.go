package install

import (
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"causeway/internal/installopt"
)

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
