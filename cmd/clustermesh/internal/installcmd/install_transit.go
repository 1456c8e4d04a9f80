package installcmd

import (
	"errors"
	"strings"

	"causeway/k8s/install"

	"github.com/spf13/pflag"
)

// addTransit adds the flags that expose the transit port.
func (i *podInstallFlags) addTransit(flags *pflag.FlagSet) {
	service := flags.String("transit", "off", "expose one port for peers that cannot reach the nodes, as `TYPE` loadbalancer, nodeport or off")
	// Setters run in the order of their names, so the others come after this one.
	i.setters["transit"] = func(o *install.Options) error {
		switch strings.ToLower(*service) {
		case "loadbalancer":
			o.Transit.Service = install.TransitLoadBalancer
		case "nodeport":
			o.Transit.Service = install.TransitNodePort
		case "off":
			o.Transit = install.Transit{TransitProxy: o.Transit.TransitProxy}
		default:
			return errors.New("want loadbalancer, nodeport or off")
		}
		return nil
	}
	addresses := flags.StringSlice("transit-address", nil, "`HOST:PORT` at which peers dial the transit port (default: the Service's addresses)")
	i.setters["transit-address"] = func(o *install.Options) error { o.Transit.Addresses = *addresses; return nil }
	annotations := flags.StringArray("transit-annotation", nil, "annotation of the transit Service, as `KEY=VALUE` (repeatable)")
	i.setters["transit-annotation"] = func(o *install.Options) (err error) {
		if o.Transit.Annotations = nil; strings.Join(*annotations, "") != "" {
			o.Transit.Annotations, err = install.ParsePairs(*annotations)
		}
		return err
	}
	port := flags.Uint16("transit-service-port", 0, "`PORT` of the transit load balancer, such as 443 (default: --transit-port)")
	i.setters["transit-service-port"] = func(o *install.Options) error { o.Transit.ServicePort = *port; return nil }
	tcpOnly := flags.Bool("transit-tcp-only", false, "leave UDP out of the transit Service, for load balancers that cannot serve both protocols")
	i.setters["transit-tcp-only"] = func(o *install.Options) error { o.Transit.TCPOnly = *tcpOnly; return nil }
	hub := flags.Bool("transit-hub", false, "relay between all transit peers that agree to it, as their hub")
	i.setters["transit-hub"] = func(o *install.Options) error { o.Transit.Hub = *hub; return nil }
	i.addTransitProxy(flags)
}

// addTransitProxy adds the flags for dialing peers through an HTTP proxy.
func (i *podInstallFlags) addTransitProxy(flags *pflag.FlagSet) {
	proxy := flags.String("transit-proxy", "",
		"dial peers' transit ports through the HTTP proxy at `URL`; empty stops that")
	exclude := flags.String("transit-no-proxy", "",
		"comma-separated `LIST` of domains, IPs and CIDRs to dial without that proxy")
	secret := flags.String("transit-proxy-secret", "",
		"`SECRET` with that proxy's USER:PASSWORD under the key credentials")
	ca := flags.String("transit-proxy-ca-secret", "", "`SECRET` with an HTTPS proxy's CA as ca.crt")
	i.setters["transit-proxy"] = func(o *install.Options) error {
		if o.Transit.Proxy = *proxy; *proxy == "" {
			o.Transit.TransitProxy = install.TransitProxy{}
		}
		return nil
	}
	i.setters["transit-no-proxy"] = func(o *install.Options) error { o.Transit.NoProxy = *exclude; return nil }
	i.setters["transit-proxy-secret"] = func(o *install.Options) error { o.Transit.ProxySecret = *secret; return nil }
	i.setters["transit-proxy-ca-secret"] = func(o *install.Options) error { o.Transit.ProxyCASecret = *ca; return nil }
}
