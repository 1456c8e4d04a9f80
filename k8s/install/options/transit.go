package options

import (
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
	"causeway/tunnel/transit"
)

// Transit exposes the transit port, which peers dial if they cannot reach the nodes. A cluster
// that only dials out needs at most a proxy.
type Transit struct {
	// --transit: expose one port for peers that cannot reach the nodes, as `TYPE` loadbalancer, nodeport or
	//   off
	// +doc: Type of the Service causeway-transit: LoadBalancer or NodePort. In Helm, empty means off
	// +default: "off"
	// +agent: transit.expose
	// +agentValue: true
	// +schema: OneOf("", "LoadBalancer", "NodePort")
	// +resets: transit.servicePort transit.tcpOnly transit.annotations
	Service corev1.ServiceType `json:"service,omitempty"`

	// --transit-service-port: `PORT` of the transit load balancer, such as 443 (default: --transit-port)
	// +doc: Port of the transit load balancer, such as 443 (default: ports.transit)
	ServicePort uint16 `json:"servicePort,omitempty"`

	// --transit-tcp-only: leave UDP out of the transit Service, for load balancers that cannot serve both
	//   protocols
	// +default: false
	TCPOnly bool `json:"tcpOnly,omitempty"`

	// --transit-annotation: annotation of the transit Service, as `KEY=VALUE` (repeatable)
	// +repeatable
	Annotations map[string]string `json:"annotations,omitempty"`

	// --transit-address: `HOST:PORT` at which peers dial the transit port (default: the Service's addresses)
	// +agent: peering.transitEndpoints
	// +schema: ArrayOf(Matching(HostPortPattern))
	Addresses []string `json:"addresses,omitempty"`

	// --transit-hub: relay between all transit peers that agree to it, as their hub
	// +doc: Relay between all transit peers that agree to it; see docs/use/networks.md#hubs
	// +default: false
	// +agent: transit.hub
	Hub bool `json:"hub,omitempty"`

	TransitProxy
}

// TransitProxy is the HTTP proxy through which the cluster dials its peers.
type TransitProxy struct {
	// --transit-proxy: dial peers' transit ports through the HTTP proxy at `URL`; empty stops that
	// +agent: transit.proxy
	// +resets: transit.noProxy transit.proxySecret transit.proxyCASecret
	// +pattern: "https?://" + hostPattern + "(:" + portPattern + ")?/?"
	// +want: http://HOST:PORT or https://HOST:PORT; it must not have credentials, which go in
	//   --transit-proxy-secret
	Proxy string `json:"proxy,omitempty"`

	// --transit-no-proxy: comma-separated `LIST` of domains, IPs and CIDRs to dial without that proxy
	// +agent: transit.noProxy
	// +pattern: exclusionPattern + "(, *" + exclusionPattern + ")*"
	// +want: comma-separated domains, IPs and CIDRs
	NoProxy string `json:"noProxy,omitempty"`

	// --transit-proxy-secret: `SECRET` with that proxy's USER:PASSWORD under the key credentials
	// +pattern: secretPattern
	// +want: ${wantSecret}
	// +agent: transit.proxyCredentialsFile
	// +agentValue: SecretsDir + "transit-proxy/credentials"
	ProxySecret string `json:"proxySecret,omitempty"`

	// --transit-proxy-ca-secret: `SECRET` with an HTTPS proxy's CA as ca.crt
	// +pattern: secretPattern
	// +want: ${wantSecret}
	// +agent: transit.proxyCAFile
	// +agentValue: SecretsDir + "transit-proxy-ca/ca.crt"
	ProxyCASecret string `json:"proxyCASecret,omitempty"`
}

// The values of Transit.Service.
const (
	TransitLoadBalancer = corev1.ServiceTypeLoadBalancer
	TransitNodePort     = corev1.ServiceTypeNodePort
)

func (t Transit) check() error {
	if !slices.Contains([]corev1.ServiceType{
		"", corev1.ServiceTypeLoadBalancer, corev1.ServiceTypeNodePort,
	}, t.Service) {
		return fmt.Errorf("%s %q: want loadbalancer, nodeport or off", helmvalues.Name("transit"), t.Service)
	}
	if t.Service == "" && (t.ServicePort != 0 || t.TCPOnly || len(t.Annotations) > 0) {
		return fmt.Errorf("%s, %s and %s require %s",
			helmvalues.Name("transit-service-port"), helmvalues.Setting("transit-tcp-only", true),
			helmvalues.Name("transit-annotation"), helmvalues.Name("transit"))
	}
	path := field.NewPath(helmvalues.Name("transit-annotation").String())
	if problems := apivalidation.ValidateAnnotations(t.Annotations, path); len(problems) > 0 {
		return problems[0]
	}
	shape := regexp.MustCompile("^" + installopt.HostPortPattern + "$")
	for _, address := range t.Addresses {
		_, port, _ := net.SplitHostPort(address)
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || !shape.MatchString(address) {
			return fmt.Errorf("%s %q: want HOST:PORT, such as mesh.example.com:7970",
				helmvalues.Name("transit-address"), address)
		}
	}
	return t.TransitProxy.check()
}

func (p TransitProxy) check() error {
	if p.Proxy == "" && p != (TransitProxy{}) {
		return fmt.Errorf("%s, %s and %s require %s",
			helmvalues.Name("transit-no-proxy"), helmvalues.Name("transit-proxy-secret"),
			helmvalues.Name("transit-proxy-ca-secret"), helmvalues.Name("transit-proxy"))
	} else if p.Proxy == "" {
		return nil
	}
	if err := (&transit.Proxy{URL: p.Proxy, Exclude: transit.SplitExclusions(p.NoProxy)}).Validate(); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("transit-proxy"), err)
	}
	return nil
}
