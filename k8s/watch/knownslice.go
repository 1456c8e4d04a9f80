package watch

import (
	"fmt"
	"hash/maphash"
	"net/netip"
	"slices"

	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/lb"
)

// knownSlice holds enough of an EndpointSlice's previous state to compute what
// changed.
type knownSlice struct {
	service lb.Name
	ports   []lb.BackendPort // shared by all its rows
	parts   []string         // part names, also shared by the rows
	// endpoints is in the slice's order.
	endpoints []knownEndpoint
	// hasDuplicates means that some address is duplicated, so endpoints cannot be
	// evaluated independently.
	hasDuplicates bool
	ipv6          bool
	inMaintenance bool
}

// knownEndpoint is one endpoint of a slice.
type knownEndpoint struct {
	// hash is a hash of the encoded endpoint. Its seed is per process, so
	// collisions cannot be crafted.
	hash uint64
	// address is invalid if the endpoint gets no connections, or a duplicate
	// takes precedence.
	address netip.Addr
	// part is the index of the slice part that holds its row.
	part int
	replica
}

var endpointKey = maphash.MakeSeed()

// sliceDiff holds the changes to an EndpointSlice.
type sliceDiff struct {
	// updated holds the new and changed rows, without their cluster.
	updated []lb.Backend
	// removed holds the removed rows, with only their key fields set.
	removed []lb.Backend
	// recent is as for table.PutRecentBackend.
	recent bool
}

// read compares a slice with its previous state, and returns the new state and
// the changes. It decodes only changed endpoints, unless the slice has
// duplicate addresses.
func (k knownSlice) read(s *wireSlice, pool interner) (knownSlice, sliceDiff, error) {
	now, diff, err := k.compare(s, pool, !k.hasDuplicates)
	if now.hasDuplicates && !k.hasDuplicates { // A duplicate may supersede an unchanged endpoint.
		return k.compare(s, pool, false)
	}
	return now, diff, err
}

// compare implements read. Unless trusted is set, it also decodes unchanged
// endpoints.
func (k knownSlice) compare(s *wireSlice, pool interner, trusted bool) (now knownSlice, diff sliceDiff, err error) {
	now = knownSlice{service: k.service, ports: backendPorts(s.ports), parts: k.parts}
	now.ipv6 = s.addressType == discoveryv1.AddressTypeIPv6
	now.inMaintenance = s.inMaintenance
	if slices.Equal(now.ports, k.ports) && now.inMaintenance == k.inMaintenance {
		now.ports = k.ports
	} else {
		trusted = false // all rows change
	}
	// FQDN slices cannot be load-balanced.
	if s.addressType == discoveryv1.AddressTypeIPv4 || s.addressType == discoveryv1.AddressTypeIPv6 {
		now.endpoints = make([]knownEndpoint, len(s.endpoints))
	}
	for i := range now.endpoints {
		now.endpoints[i].hash = maphash.Bytes(endpointKey, s.endpoints[i])
	}
	fresh, oldParts := now.match(k.endpoints, trusted)
	backends, err := now.decode(s, fresh, pool)
	if err != nil {
		return k, diff, err
	}
	now.assignParts(s.Name, backends, oldParts)
	for i, b := range backends {
		b.Service = now.service
		b.Ports = now.ports
		b.Slice = now.parts[now.endpoints[i].part]
		diff.updated = append(diff.updated, b)
	}
	for address, part := range oldParts {
		diff.removed = append(diff.removed, k.row(address, part))
	}
	return now, diff, nil
}

// row returns a row with the key fields of an address in a slice part.
func (k knownSlice) row(address netip.Addr, part int) lb.Backend {
	return lb.Backend{Service: k.service, Address: address, Slice: k.parts[part]}
}

// match copies the state of unchanged endpoints from old, if trusted is set. It
// returns the indexes of the other endpoints, and the parts of the unmatched
// old addresses.
func (k *knownSlice) match(old []knownEndpoint, trusted bool) (fresh []int, oldParts map[netip.Addr]int) {
	now := k.endpoints
	from := 0
	to := len(now)
	oldTo := len(old)
	if trusted { // Usually only one endpoint has changed, so match the prefix and suffix first.
		for from < min(to, oldTo) && now[from].hash == old[from].hash {
			now[from] = old[from]
			from++
		}
		for from < min(to, oldTo) && now[to-1].hash == old[oldTo-1].hash {
			to--
			oldTo--
			now[to] = old[oldTo]
		}
	}
	rest := make(map[uint64]knownEndpoint, oldTo-from)
	oldParts = make(map[netip.Addr]int, oldTo-from)
	for _, e := range old[from:oldTo] {
		rest[e.hash] = e
		if e.address.IsValid() {
			oldParts[e.address] = e.part
		}
	}
	for i := from; i < to; i++ {
		if e, ok := rest[now[i].hash]; ok && trusted {
			now[i] = e
			delete(rest, e.hash)
			delete(oldParts, e.address)
			continue
		}
		fresh = append(fresh, i)
	}
	return fresh, oldParts
}

// decode decodes the fresh endpoints, and returns the active ones by index.
func (k *knownSlice) decode(s *wireSlice, fresh []int, pool interner) (map[int]lb.Backend, error) {
	backends := make(map[int]lb.Backend, len(fresh))
	if len(fresh) == 0 {
		return backends, nil
	}
	winners := make(map[netip.Addr]int, len(k.endpoints))
	for i, e := range k.endpoints {
		if e.address.IsValid() {
			winners[e.address] = i
		}
	}
	for _, i := range fresh {
		b, replica, err := readEndpoint(s.endpoints[i], pool)
		if err != nil {
			return nil, fmt.Errorf("EndpointSlice %s/%s, endpoint %d: %w", s.Namespace, s.Name, i, err)
		}
		if k.inMaintenance {
			continue
		}
		k.endpoints[i].replica = replica
		if !b.Address.IsValid() {
			continue
		}
		if other, duplicate := winners[b.Address]; duplicate {
			k.hasDuplicates = true
			if !backends[other].Terminating {
				continue // among duplicates, the first ready endpoint wins
			}
			delete(backends, other)
			k.endpoints[other].address = netip.Addr{}
		}
		winners[b.Address], backends[i], k.endpoints[i].address = i, b, b.Address
	}
	return backends, nil
}

// assignParts assigns each changed endpoint to a part: the one that its address had
// before, or else the first with free capacity, in address order. Afterwards,
// oldParts holds only the removed addresses.
func (k *knownSlice) assignParts(object string, backends map[int]lb.Backend, oldParts map[netip.Addr]int) {
	held := make([]int, len(k.parts))
	var homeless []int
	for i := range k.endpoints {
		e := &k.endpoints[i]
		if !e.address.IsValid() {
			continue
		}
		if _, fresh := backends[i]; fresh {
			part, existed := oldParts[e.address]
			if !existed {
				homeless = append(homeless, i)
				continue
			}
			e.part = part
			delete(oldParts, e.address)
		}
		held[e.part]++
	}
	slices.SortFunc(homeless, func(i, j int) int { return k.endpoints[i].address.Compare(k.endpoints[j].address) })
	for _, i := range homeless {
		k.endpoints[i].part = lb.Place(&held)
	}
	k.parts = slices.Clip(k.parts) // shared with the previous state
	for part := len(k.parts); part < len(held); part++ {
		k.parts = append(k.parts, partName(object, part))
	}
}
