package datapath

import (
	"errors"
	"net"
	"net/netip"
)

// Gateway redirects connections to Gateways' addresses and ports to the node's
// gateway proxy, and responds to ARP and NDP for load balancer addresses. Set,
// Clear, Listening and Attachment are safe for concurrent use; the other
// methods must be called from one goroutine.
type Gateway struct{ d *Datapath }

// Gateway returns the handle that controls redirection to the gateway proxy.
func (d *Datapath) Gateway() *Gateway { return &Gateway{d} }

// Set redirects new connections to listeners, which have the requirements of
// [Proxy.Set]. A family's connections are refused if it has no listener, or
// once every process has closed it.
func (g *Gateway) Set(listeners []*net.TCPListener) error {
	return listenerMap{g.d.Maps.gatewayListeners, "the gateway proxy"}.set(listeners)
}

// Clear refuses all new connections to Gateways.
func (g *Gateway) Clear() error { return g.Set(nil) }

// Listening reports whether any family has a listener.
func (g *Gateway) Listening() bool {
	var cookie uint64
	for family := range uint32(bpfL7FamilyL7FAMILIES) {
		if g.d.Maps.gatewayListeners.Lookup(family, &cookie) == nil {
			return true
		}
	}
	return false
}

// GatewayPaths describes the traffic that is redirected to the gateway proxy.
type GatewayPaths struct {
	// Virtual are IPs that no node owns. They need a local route, and only
	// Ports are open on them.
	Virtual map[netip.Addr]bool
	// Ports are TCP ports on a virtual IP, on an address of this node or, with
	// the zero address, on all of this node's addresses.
	Ports map[netip.AddrPort]bool
	// Sources identify other nodes' gateway proxies in chained mode, where their
	// packets carry no identity.
	Sources map[netip.Addr]bool
}

func (p GatewayPaths) entries() (map[bpfIpAddr]uint8, map[bpfGatewayPort]uint8) {
	ips := map[bpfIpAddr]uint8{}
	ports := map[bpfGatewayPort]uint8{}
	for a := range p.Sources {
		ips[toIP(a)] = uint8(bpfGatewayKindGATEWAY_SOURCE)
	}

	for a := range p.Virtual {
		ips[toIP(a)] = uint8(bpfGatewayKindGATEWAY_VIRTUAL)
	}

	for at := range p.Ports {
		kind := bpfGatewayKindGATEWAY_NODE
		if p.Virtual[at.Addr()] {
			kind = bpfGatewayKindGATEWAY_VIRTUAL
		}
		ports[bpfGatewayPort{Address: toIP(at.Addr()), Port: uint32(at.Port())}] = uint8(kind)
	}
	return ips, ports
}

// Add adds paths and keeps existing ones. Call it before adding their local
// routes, which would otherwise expose the node's own listeners.
func (g *Gateway) Add(p GatewayPaths) error {
	m := g.d.Maps
	ips, ports := p.entries()
	return errors.Join(putAll(&m.gatewayPorts, ports), putAll(&m.gatewayIPs, ips), g.updateUsedFlag())
}

// Retain removes all other paths, including an earlier agent's. Call it after
// removing their local routes.
func (g *Gateway) Retain(p GatewayPaths) error {
	m := g.d.Maps
	ips, ports := p.entries()
	return errors.Join(retain(&m.gatewayPorts, ports), retain(&m.gatewayIPs, ips), g.updateUsedFlag())
}

// ProxiedIPs returns the virtual IPs that have a port in the kernel, including an
// earlier agent's.
func (g *Gateway) ProxiedIPs() (all map[netip.Addr]bool, err error) {
	all = map[netip.Addr]bool{}
	for port, kind := range g.d.Maps.gatewayPorts.all(&err) {
		if kind == uint8(bpfGatewayKindGATEWAY_VIRTUAL) {
			all[port.Address.addr()] = true
		}
	}
	return all, err
}

// updateUsedFlag sets the flag that lets the programs skip the gateway maps
// while they are empty.
func (g *Gateway) updateUsedFlag() (err error) {
	m := g.d.Maps
	used := hasEntries(&m.gatewayPorts, &err) || hasEntries(&m.gatewayIPs, &err) || hasEntries(&m.announced, &err)
	return errors.Join(err, m.gatewayUsed.set(used || err != nil))
}

func hasEntries[K, V comparable](t *table[K, V], err *error) bool {
	for range t.all(err) {
		return true
	}
	return false
}

func putAll[K, V comparable](t *table[K, V], entries map[K]V) error {
	for key, value := range entries {
		if err := t.put(key, value); err != nil {
			return err
		}
	}
	return nil
}

// retain deletes the keys that are not in entries.
func retain[K, V comparable](t *table[K, V], entries map[K]V) (err error) {
	var stale []K
	for key := range t.all(&err) {
		if _, ok := entries[key]; !ok {
			stale = append(stale, key)
		}
	}
	for _, key := range stale {
		err = errors.Join(err, t.del(key))
	}
	return err
}
