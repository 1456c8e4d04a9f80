package options

import (
	"fmt"

	"causeway/internal/installopt"
)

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
		if !Matches(installopt.InterfacePattern, name) {
			return fmt.Errorf("--l3-interfaces %q: want the name of an interface, such as tailscale0", name)
		}
	}
	return nil
}
