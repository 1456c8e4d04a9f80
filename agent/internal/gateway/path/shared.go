package path

import (
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/datapath"
	"causeway/lb"
)

// onService records the external IPs that kube-proxy serves in a chained cluster. A load
// balancer such as MetalLB can give one of them to a Gateway too.
func (p *Path) onService(_ statedb.ReadTxn, s lb.Service, gone bool) error {
	if !p.cfg.Node.Chained || s.Cluster != p.cfg.Node.Cluster {
		return nil
	}

	addresses := s.ExternalIPs
	if gone {
		addresses = nil
	}
	if slices.Equal(addresses, p.externalIPs[s.Name]) {
		return nil
	}

	p.announcer.stale = true
	if len(addresses) == 0 {
		delete(p.externalIPs, s.Name)
		return nil
	}
	p.externalIPs[s.Name] = addresses
	return nil
}

// servedDestinations returns what no other software may translate, sorted: a virtual IP
// with port 0, or its listeners' ports if a Service has that address too.
func servedDestinations(paths datapath.GatewayPaths, externalIPs map[lb.Name][]netip.Addr) (served []netip.AddrPort) {
	if len(paths.Virtual) == 0 {
		return nil
	}

	shared := map[netip.Addr]bool{}
	for _, addresses := range externalIPs {
		for _, a := range addresses {
			shared[a] = paths.Virtual[a]
		}
	}

	for a := range paths.Virtual {
		if !shared[a] {
			served = append(served, netip.AddrPortFrom(a, 0))
		}
	}
	for at := range paths.Ports {
		if shared[at.Addr()] {
			served = append(served, at)
		}
	}

	slices.SortFunc(served, netip.AddrPort.Compare)
	return served
}
