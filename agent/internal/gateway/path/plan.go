package path

import (
	"net/netip"
	"slices"

	"causeway/datapath"
	"causeway/internal/l4"
	"causeway/internal/problem"
	"causeway/lb/routing"
)

// maxBusyPorts keeps the node's readiness small enough for a gossip packet.
const maxBusyPorts = 32

// localhost is where kubectl port-forward connects for a pod in the host's network.
var localhost = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// node holds a plan's inputs other than the Gateways.
type node struct {
	addresses []netip.Addr
	// listening holds the TCP ports of the node's own processes.
	listening map[uint16]bool
	// hostPorts holds those of its pods.
	hostPorts []uint16
	// reserved holds the agent's own listeners, whether or not they are open yet.
	reserved []netip.AddrPort
	// isNode reports whether an address belongs to any node of the mesh.
	isNode func(netip.Addr) bool
	// reject returns why an address cannot be a virtual IP, or "".
	reject func(netip.Addr) string
}

// plan is the kernel state that serves the Gateways on one node.
type plan struct {
	datapath.GatewayPaths
	clusterIPs []netip.Addr // sorted
	// served is the result of servedDestinations.
	served []netip.AddrPort
	// proxied holds the virtual IPs that have a TCP port.
	proxied  map[netip.Addr]bool
	gateways int
	// contested is true if the node's listeners could change the plan.
	contested bool
	// busy has the ports that are not served on the node's addresses, sorted.
	busy     []uint16
	problems problem.List
}

func newPlan(gateways []*routing.Gateway, n node) plan {
	p := plan{
		gateways: len(gateways), proxied: map[netip.Addr]bool{},
		Virtual: map[netip.Addr]bool{}, Ports: map[netip.AddrPort]bool{},
	}
	for _, g := range gateways {
		p.add(g, n)
	}
	slices.SortFunc(p.clusterIPs, netip.Addr.Compare)
	p.clusterIPs = slices.Compact(p.clusterIPs)
	p.problems = slices.Compact(p.problems)
	p.busy = slices.Compact(slices.Sorted(slices.Values(p.busy)))
	p.busy = p.busy[:min(len(p.busy), maxBusyPorts)]
	return p
}

func (p *plan) add(g *routing.Gateway, n node) {
	virtual, own := p.classify(g, n)
	if g.OnNodes {
		own = append(own, netip.Addr{})
	}
	for _, port := range g.Ports {
		if port.Protocol != l4.TCP {
			continue
		}
		for _, a := range virtual {
			p.Ports[netip.AddrPortFrom(a, port.Number)] = true
			p.proxied[a] = true
		}
		if port.NodePort != 0 && !p.isReserved(g, n, port.NodePort) {
			p.Ports[netip.AddrPortFrom(netip.Addr{}, port.NodePort)] = true
			p.Ports[netip.AddrPortFrom(localhost, port.NodePort)] = true
		}
		if len(own) > 0 && p.isReserved(g, n, port.Number) {
			p.busy = append(p.busy, port.Number)
			continue
		}
		// The port is still programmed, so that the Gateway takes over when the pod ends.
		if len(own) > 0 && slices.Contains(n.hostPorts, port.Number) {
			p.busy = append(p.busy, port.Number)
			p.problems = append(p.problems, problem.New(problem.Gateway,
				"%s does not serve port %d on this node's addresses, because a pod has it as a host port",
				g.ID, port.Number).
				Advise("remove that pod or use another port").
				About(problem.Object, g.ID))
		}
		// Otherwise anybody who may create a Gateway could take over SSH or the
		// kubelet's port.
		for _, a := range own {
			p.contested = true
			if n.listening[port.Number] {
				p.busy = append(p.busy, port.Number)
				p.problems = append(p.problems, problem.New(problem.Gateway,
					"%s does not serve port %d on this node's addresses, because another process listens there",
					g.ID, port.Number).
					Advise("stop it or use another port").
					About(problem.Object, g.ID))
			} else {
				p.Ports[netip.AddrPortFrom(a, port.Number)] = true
			}
		}
	}
}

// isReserved reports whether a port is reserved, and if so records the problem.
func (p *plan) isReserved(g *routing.Gateway, n node, port uint16) bool {
	reserved := slices.ContainsFunc(n.reserved, func(a netip.AddrPort) bool { return a.Port() == port })
	if reserved {
		p.problems = append(p.problems, problem.New(problem.Gateway,
			"%s does not serve port %d on this node's addresses, because the agent reserves it",
			g.ID, port).
			Advise("use another port").
			About(problem.Object, g.ID))
	}
	return reserved
}

// classify returns the addresses that this node serves.
func (p *plan) classify(g *routing.Gateway, n node) (virtual, own []netip.Addr) {
	for _, a := range g.Addresses {
		if slices.Contains(n.addresses, a) {
			own = append(own, a)
			continue
		}
		if slices.Contains(g.NodeIPs, a) || n.isNode(a) {
			continue // A local route would cut this node off from that one.
		}
		if why := n.reject(a); why != "" {
			p.problems = append(p.problems, problem.New(problem.Gateway, "%s is not served at %s: %s", g.ID, a, why).
				Advise("give it another address").
				About(problem.Object, g.ID))
			continue
		}
		virtual = append(virtual, a)
		p.Virtual[a] = true
		if slices.Contains(g.ClusterIPs, a) {
			p.clusterIPs = append(p.clusterIPs, a)
		}
	}
	return virtual, own
}
