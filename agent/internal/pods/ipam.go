package pods

import (
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/observe/api"
)

// addressPool allocates addresses from one of a node's pod CIDRs. It is not
// safe for concurrent use.
type addressPool struct {
	cidr netip.Prefix
	// first is the first address that a pod may get. Earlier ones are the
	// network address and the node's own.
	first netip.Addr
	used  map[netip.Addr]bool
	// highest is the highest address that is known to have been used. Those above it
	// come first, since one below it may have been freed without a record.
	highest netip.Addr
	freed   *freedIPs
}

func newAddressPool(cidr netip.Prefix, reserved int, freed *freedIPs) *addressPool {
	cidr = cidr.Masked()
	first := cidr.Addr()
	for range reserved {
		first = first.Next()
	}
	return &addressPool{cidr: cidr, first: first, used: map[netip.Addr]bool{}, freed: freed}
}

// next returns a free address that was never used, or else the one that was freed
// least recently. Its cost depends on the number of allocated and recorded
// addresses, not on the size of the CIDR.
func (p *addressPool) next() (netip.Addr, error) {
	if a := p.freed.choose(p.free); a.IsValid() {
		return a, nil
	}
	return netip.Addr{}, api.Conflict(
		"this node's pod CIDR %s has no free addresses: delete endpoints, or set a larger CIDR in node.podCIDRs",
		p.cidr)
}

// free yields the free addresses, beginning above highest. It omits the reserved ones
// and the CIDR's last, which is the broadcast address in IPv4.
func (p *addressPool) free(yield func(netip.Addr) bool) {
	start := p.highest.Next()
	if start.Less(p.first) || !p.cidr.Contains(start.Next()) {
		start = p.first
	}

	for a := start; p.cidr.Contains(a.Next()); a = a.Next() {
		if !p.used[a] && !yield(a) {
			return
		}
	}
	for a := p.first; a.Less(start); a = a.Next() {
		if !p.used[a] && !yield(a) {
			return
		}
	}
}

func (p *addressPool) take(a netip.Addr) {
	p.used[a] = true
	p.skip(a)
}

// skip notes that an address has been used.
func (p *addressPool) skip(a netip.Addr) {
	if p.highest.Less(a) {
		p.highest = a
	}
}

// reserves reports whether a is one of the CIDR's reserved addresses.
func (p *addressPool) reserves(a netip.Addr) bool { return p.cidr.Contains(a) && a.Less(p.first) }

// addressPools has a pool for each of a node's pod CIDRs, which are of
// different families. A pod gets an address from each.
type addressPools []*addressPool

// newAddressPools reserves the node's own addresses on the pod network, which
// are all in the first CIDR. In the second, only the first two addresses are
// reserved, which are commonly assumed to be the network and gateway addresses.
func newAddressPools(cidrs []netip.Prefix, freed *freedIPs) addressPools {
	var pools addressPools
	for i, cidr := range cidrs {
		reserved := 2
		if i == 0 {
			reserved = identity.ReservedPodAddresses
		}
		pools = append(pools, newAddressPool(cidr, reserved, freed))
	}
	return pools
}

// next sets an address from each CIDR in ep. They remain free until take is
// called.
func (p addressPools) next(ep *identity.Endpoint) error {
	var addresses []netip.Addr
	for _, pool := range p {
		a, err := pool.next()
		if err != nil {
			return err
		}
		addresses = append(addresses, a)
	}
	slices.SortFunc(addresses, netip.Addr.Compare) // IPv4 before IPv6
	ep.Address = addresses[0]
	ep.Address6 = netip.Addr{}
	if len(addresses) > 1 {
		ep.Address6 = addresses[1]
	}
	return nil
}

func (p addressPools) take(addresses []netip.Addr) {
	for _, a := range addresses {
		if pool := p.containing(a); pool != nil {
			pool.take(a)
		}
	}
}

func (p addressPools) skip(a netip.Addr) {
	if pool := p.containing(a); pool != nil {
		pool.skip(a)
	}
}

func (p addressPools) release(addresses []netip.Addr) {
	for _, a := range addresses {
		if pool := p.containing(a); pool != nil {
			delete(pool.used, a)
		}
	}
}

// containing returns the pool whose CIDR contains a, or nil.
func (p addressPools) containing(a netip.Addr) *addressPool {
	for _, pool := range p {
		if pool.cidr.Contains(a) {
			return pool
		}
	}
	return nil
}

// maxPodIPs is ENDPOINTS_MAX of the datapath.
const maxPodIPs = 4096

// size returns how many addresses next can return, up to maxPodIPs.
func (p *addressPool) size() (n int) {
	for a := p.first; n < maxPodIPs && p.cidr.Contains(a.Next()); a = a.Next() {
		n++
	}
	return n
}

// Usage returns the use of the node's pod IPs, in both IP families.
func (p *Pods) Usage() []api.ResourceUsage {
	r := p.registry
	r.mu.Lock()
	defer r.mu.Unlock()
	u := api.ResourceUsage{Name: "pod-ips", Capacity: maxPodIPs, Lost: r.rejected}
	for _, ep := range r.byID {
		u.Used += len(ep.Addresses())
	}
	if !r.cfg.Node.Chained { // otherwise the other plugin allocates them
		for _, pool := range r.pools {
			u.Capacity = min(u.Capacity, pool.size()*len(r.pools))
		}
	}
	return []api.ResourceUsage{u}
}
