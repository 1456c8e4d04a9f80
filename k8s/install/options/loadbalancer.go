package options

import (
	"fmt"

	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
)

func (o *Options) checkLoadBalancer() error {
	if o.LoadBalancer.IgnoreExternalIPs && o.Mode == ModeChained {
		return fmt.Errorf("%s is not supported with %s, where the cluster's own load balancer serves them: "+
			"enable the API server's admission plugin DenyServiceExternalIPs instead",
			helmvalues.Setting("ignore-external-ips", true), helmvalues.Setting("mode", ModeChained))
	}

	for _, name := range o.LoadBalancer.L3Interfaces {
		if o.Mode == ModeChained {
			return fmt.Errorf("%s is not supported with %s, where the cluster's own load balancer serves them",
				helmvalues.Name("l3-interfaces"), helmvalues.Setting("mode", ModeChained))
		}
		if !Matches(installopt.InterfacePattern, name) {
			return fmt.Errorf("%s %q: want the name of an interface, such as tailscale0",
				helmvalues.Name("l3-interfaces"), name)
		}
	}
	return nil
}
