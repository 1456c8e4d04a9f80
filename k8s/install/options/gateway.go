package options

import (
	"fmt"
	"slices"

	"causeway/internal/helmvalues"
	"causeway/k8s/controller/pool"
	"causeway/lb/gateway"
)

// Gateway configures Gateway API and Ingress.
type Gateway struct {
	// --gateway: serve Gateway API and Ingress; --gateway=false removes the gateway
	// +doc: Serve Gateway API and Ingress; gateway.enabled=false removes the gateway
	// +default: false
	// +resets: gateway
	Enabled bool `json:"enabled,omitempty"`

	// --gateway-addresses: how clients reach Gateways, `MODE` loadbalancer or nodes
	// +default: "loadbalancer"
	// +chart: "loadbalancer"
	// +schema: OneOf("", "loadbalancer", "nodes")
	Addresses gateway.AddressMode `json:"addresses,omitempty"`

	// --ingress-mode: load balancer `MODE` of Ingresses: shared or dedicated
	// +default: "shared"
	// +chart: "shared"
	// +schema: OneOf("", "shared", "dedicated")
	IngressMode string `json:"ingressMode,omitempty"`
}

// Values of [Gateway.IngressMode].
const (
	IngressShared    = "shared"
	IngressDedicated = "dedicated"
)

// HasRoutes reports whether the controller writes routes or addresses, which
// outlive it until they are cleaned up.
func (o *Options) HasRoutes() bool { return o.Gateway.Enabled || len(o.AddressPool) > 0 }

func (o *Options) checkGateway() error {
	g := o.Gateway
	switch {
	case !slices.Contains([]gateway.AddressMode{"", gateway.LoadBalancer, gateway.Nodes}, g.Addresses):
		return fmt.Errorf("%s %q: want %s or %s",
			helmvalues.Name("gateway-addresses"), g.Addresses, gateway.LoadBalancer, gateway.Nodes)
	case !slices.Contains([]string{"", IngressShared, IngressDedicated}, g.IngressMode):
		return fmt.Errorf("%s %q: want %s or %s",
			helmvalues.Name("ingress-mode"), g.IngressMode, IngressShared, IngressDedicated)
	case !g.Enabled && g != Gateway{}:
		return fmt.Errorf("%s and %s require %s",
			helmvalues.Name("gateway-addresses"), helmvalues.Name("ingress-mode"),
			helmvalues.Setting("gateway", true))
	}
	if _, err := pool.Parse(o.AddressPool); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("address-pool"), err)
	}
	for _, prefix := range slices.Concat(o.PodCIDRs, o.ServiceCIDRs) {
		cidr := prefix.String()
		// Parse rejects overlapping entries.
		_, alone := pool.Parse([]string{cidr})
		if _, err := pool.Parse(append(slices.Clone(o.AddressPool), cidr)); err != nil && alone == nil {
			return fmt.Errorf("%s overlaps the cluster's CIDR %s: use free addresses of the nodes' network",
				helmvalues.Name("address-pool"), cidr)
		}
	}
	return nil
}
