package install

import (
	"fmt"

	"causeway/internal/installopt"
)

// LoadBalancer configures how Services are served to external clients.
type LoadBalancer struct {
	// Algorithm is the default for service.cilium.io/lb-algorithm. Empty means random.
	Algorithm string `json:"algorithm,omitempty"`
	// IgnoreExternalIPs leaves the Services' spec.externalIPs unserved.
	IgnoreExternalIPs bool `json:"ignoreExternalIPs,omitempty"`
	// L3Interfaces names the interfaces without a link-layer header that are served.
	L3Interfaces []string `json:"l3Interfaces,omitempty"`
}

func (o *Options) checkLoadBalancer() error {
	if o.LoadBalancer.IgnoreExternalIPs && o.Mode == ModeChained {
		return fmt.Errorf("--ignore-external-ips is not supported with --mode %s, where the cluster's own load balancer "+
			"serves them: enable the API server's admission plugin DenyServiceExternalIPs instead", ModeChained)
	}

	for _, name := range o.LoadBalancer.L3Interfaces {
		if o.Mode == ModeChained {
			return fmt.Errorf("--l3-interfaces is not supported with --mode %s, where the cluster's own load balancer "+
				"serves them", ModeChained)
		}
		if !matches(installopt.InterfacePattern, name) {
			return fmt.Errorf("--l3-interfaces %q: want the name of an interface, such as tailscale0", name)
		}
	}
	return nil
}
