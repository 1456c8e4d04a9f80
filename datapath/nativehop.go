package datapath

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/internal/routedump"
)

// NextHop is the destination and source MAC of the frames to a node.
type NextHop [12]byte

// nextHopTTL is how long routes and neighbors are cached. A new MAC then costs too few
// probes to count as a failure of the path.
const nextHopTTL = 700 * time.Millisecond

// nextHops finds the next hop to other nodes' IPs. Their pod CIDRs cannot be looked up,
// because the host routes those into the tunnel. The tunnel's own traffic keeps the
// neighbor entries current.
type nextHops struct {
	handle *netlink.Handle
	link   int
	self   netip.Addr

	read      time.Time
	neighbors map[netip.Addr]NextHop
	nodes     map[netip.Addr]NextHop
}

func (h *nextHops) lookup(node netip.Addr) (NextHop, error) {
	if time.Since(h.read) > nextHopTTL {
		if err := h.refresh(); err != nil {
			return NextHop{}, err
		}
	}

	if hop, ok := h.nodes[node]; ok {
		return hop, nil
	}

	routes, err := h.handle.RouteGetWithOptions(node.AsSlice(), &netlink.RouteGetOptions{SrcAddr: h.self.AsSlice()})
	if err != nil {
		return NextHop{}, fmt.Errorf("look up the route to the node: %w", err)
	}
	if len(routes) == 0 || routes[0].LinkIndex != h.link {
		return NextHop{}, errors.New("the route to the node does not use the interface that has this node's IP")
	}

	gateway := routes[0].Gw
	if via, ok := routes[0].Via.(*netlink.Via); ok { // RFC 8950
		gateway = via.Addr
	}

	next := orElse(fromNetIP(gateway), node)
	hop, ok := h.neighbors[next]
	if !ok {
		return NextHop{}, fmt.Errorf("the next hop %s has no neighbor entry", next)
	}
	h.nodes[node] = hop
	return hop, nil
}

func (h *nextHops) refresh() error {
	link, err := h.handle.LinkByIndex(h.link)
	if err != nil {
		return fmt.Errorf("find the underlay interface: %w", err)
	}

	all, err := routedump.Retry(func() ([]netlink.Neigh, error) { return h.handle.NeighList(h.link, netlink.FAMILY_ALL) })
	if err != nil {
		return fmt.Errorf("list the neighbors of %s: %w", link.Attrs().Name, err)
	}

	h.read = time.Now()
	h.neighbors = map[netip.Addr]NextHop{}
	h.nodes = map[netip.Addr]NextHop{}
	for _, n := range all {
		if macs := slices.Concat(n.HardwareAddr, link.Attrs().HardwareAddr); len(macs) == len(NextHop{}) {
			h.neighbors[fromNetIP(n.IP)] = NextHop(macs)
		}
	}
	return nil
}

func fromNetIP(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}
