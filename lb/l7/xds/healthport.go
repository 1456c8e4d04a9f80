package xds

import (
	"net/netip"
	"strings"

	"causeway/lb"
)

// healthPorts returns, by backend address, the port at which Envoy checks a
// route whose own port is unlikely to serve the Service's health check. Unlike
// the node proxy, Envoy cannot find that out, so this goes by the declaration.
func healthPorts(
	r *lb.Route, siblings []*lb.Route, targets map[lb.PortKey][]lb.Target,
) map[netip.Addr]uint16 {
	best := r
	for _, other := range siblings {
		if other.Port.Family == r.Port.Family && healthFit(other) > healthFit(best) {
			best = other
		}
	}

	if best == r {
		return nil
	}

	ports := map[netip.Addr]uint16{}
	for _, t := range targets[best.Port] {
		ports[t.Address] = t.Number
	}
	return ports
}

// healthFit rates how likely a port is to serve its Service's health check.
func healthFit(r *lb.Route) int {
	const unlikely, possible, likely = 0, 1, 2
	app := r.App
	if app == lb.AppUnknown {
		// By convention a port is named PROTOCOL or PROTOCOL-SUFFIX.
		protocol, _, _ := strings.Cut(r.Port.Port, "-")
		app = lb.ParseAppProtocol(protocol)
	}

	switch kind := r.Options.Health.Kind; {
	case kind != lb.HealthHTTP && kind != lb.HealthGRPC:
		return likely
	case app == lb.AppUnknown:
		return possible
	case app != lb.AppTCP && (app == lb.AppHTTP2) == (kind == lb.HealthGRPC):
		return likely
	}
	return unlikely
}
