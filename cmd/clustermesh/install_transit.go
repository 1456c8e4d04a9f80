package main

import (
	"errors"
	"strings"

	"github.com/spf13/pflag"

	"causeway/k8s/install"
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
			o.Transit = install.Transit{}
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
}
