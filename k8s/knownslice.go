package k8s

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
	// twice means that some address is duplicated, so endpoints cannot be
	// evaluated independently.
	twice bool
}

// knownEndpoint is one endpoint of a slice.
type knownEndpoint struct {
	// bytes is a hash of the encoded endpoint. Its seed is per process, so
	// collisions cannot be crafted.
	bytes uint64
	// address is invalid if the endpoint gets no connections, or a duplicate
	// takes precedence.
	address netip.Addr
	// part is the index of the slice part that holds its row.
	part int
}

var endpointKey = maphash.MakeSeed()

// sliceNews holds the changes to an EndpointSlice.
type sliceNews struct {
	// words holds the new and changed rows, without their cluster.
	words []lb.Backend
	// gone holds the removed rows, with only their key fields set.
	gone []lb.Backend
}

// read compares a slice with its previous state, and returns the new state and
// the changes. It decodes only changed endpoints, unless the slice has
// duplicate addresses.
func (k knownSlice) read(s *wireSlice, common shared) (knownSlice, sliceNews, error) {
	now, news, err := k.compare(s, common, !k.twice)
	if now.twice && !k.twice { // A duplicate may supersede an unchanged endpoint.
		return k.compare(s, common, false)
	}
	return now, news, err
}

// compare implements read. Unless trusted is set, it also decodes unchanged
// endpoints.
func (k knownSlice) compare(s *wireSlice, common shared, trusted bool) (now knownSlice, news sliceNews, err error) {
	now = knownSlice{service: k.service, ports: backendPorts(s.ports), parts: k.parts}
	if slices.Equal(now.ports, k.ports) {
		now.ports = k.ports
	} else {
		trusted = false // all rows change
	}
	// FQDN slices cannot be load-balanced.
	if s.addressType == discoveryv1.AddressTypeIPv4 || s.addressType == discoveryv1.AddressTypeIPv6 {
		now.endpoints = make([]knownEndpoint, len(s.endpoints))
	}
	for i := range now.endpoints {
		now.endpoints[i].bytes = maphash.Bytes(endpointKey, s.endpoints[i])
	}
	fresh, was := now.match(k.endpoints, trusted)
	words, err := now.decode(s, fresh, common)
	if err != nil {
		return k, news, err
	}
	now.place(s.Name, words, was)
	for i, b := range words {
		b.Service, b.Ports, b.Slice = now.service, now.ports, now.parts[now.endpoints[i].part]
		news.words = append(news.words, b)
	}
	for address, part := range was {
		news.gone = append(news.gone, k.row(address, part))
	}
	return now, news, nil
}

// row returns a row with the key fields of an address in a slice part.
func (k knownSlice) row(address netip.Addr, part int) lb.Backend {
	return lb.Backend{Service: k.service, Address: address, Slice: k.parts[part]}
}

// match copies the state of unchanged endpoints from old, if trusted is set. It
// returns the indexes of the other endpoints, and the parts of the unmatched
// old addresses.
func (k *knownSlice) match(old []knownEndpoint, trusted bool) (fresh []int, was map[netip.Addr]int) {
	now := k.endpoints
	from, to, oldTo := 0, len(now), len(old)
	if trusted { // Usually only one endpoint has changed, so match the prefix and suffix first.
		for from < min(to, oldTo) && now[from].bytes == old[from].bytes {
			now[from] = old[from]
			from++
		}
		for from < min(to, oldTo) && now[to-1].bytes == old[oldTo-1].bytes {
			to, oldTo = to-1, oldTo-1
			now[to] = old[oldTo]
		}
	}
	rest := make(map[uint64]knownEndpoint, oldTo-from)
	was = make(map[netip.Addr]int, oldTo-from)
	for _, e := range old[from:oldTo] {
		rest[e.bytes] = e
		if e.address.IsValid() {
			was[e.address] = e.part
		}
	}
	for i := from; i < to; i++ {
		if e, ok := rest[now[i].bytes]; ok && trusted {
			now[i] = e
			delete(rest, e.bytes)
			delete(was, e.address)
			continue
		}
		fresh = append(fresh, i)
	}
	return fresh, was
}

// decode decodes the fresh endpoints, and returns the active ones by index.
func (k *knownSlice) decode(s *wireSlice, fresh []int, common shared) (map[int]lb.Backend, error) {
	words := make(map[int]lb.Backend, len(fresh))
	if len(fresh) == 0 {
		return words, nil
	}
	speaks := make(map[netip.Addr]int, len(k.endpoints))
	for i, e := range k.endpoints {
		if e.address.IsValid() {
			speaks[e.address] = i
		}
	}
	for _, i := range fresh {
		b, active, err := readEndpoint(s.endpoints[i], common)
		if err != nil {
			return nil, fmt.Errorf("EndpointSlice %s/%s, endpoint %d: %w", s.Namespace, s.Name, i, err)
		}
		if !active {
			continue
		}
		if other, twice := speaks[b.Address]; twice {
			k.twice = true
			if !words[other].Terminating {
				continue // among duplicates, the first ready endpoint wins
			}
			delete(words, other)
			k.endpoints[other].address = netip.Addr{}
		}
		speaks[b.Address], words[i], k.endpoints[i].address = i, b, b.Address
	}
	return words, nil
}

// place assigns each changed endpoint to a part: the one that its address had
// before, or else the first with free capacity, in address order. Afterwards,
// was holds only the removed addresses.
func (k *knownSlice) place(object string, words map[int]lb.Backend, was map[netip.Addr]int) {
	held := make([]int, len(k.parts))
	var homeless []int
	for i := range k.endpoints {
		e := &k.endpoints[i]
		if !e.address.IsValid() {
			continue
		}
		if _, fresh := words[i]; fresh {
			part, there := was[e.address]
			if !there {
				homeless = append(homeless, i)
				continue
			}
			e.part = part
			delete(was, e.address)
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
