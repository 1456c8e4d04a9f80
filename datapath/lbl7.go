package datapath

import (
	"errors"
	"net/netip"
)

// l7 reports whether the frontend's connections go to the proxy.
func (f bpfFrontend) l7() bool { return f.Flags&uint8(bpfFrontendFlagFRONTEND_L7) != 0 }

func (k bpfFrontendKey) l7Address() bpfL7AddressKey {
	return bpfL7AddressKey{Address: k.Address, Cluster: k.Cluster}
}

// L7Addresses returns the frontends at which the proxy may have connections,
// including those of the previous agent.
func (m *FrontendMap) L7Addresses() (all []netip.AddrPort) {
	m.b.mu.Lock()
	defer m.b.mu.Unlock()

	for key, value := range m.b.frontends {
		if value.l7() {
			all = append(all, netip.AddrPortFrom(key.Address.addr(), toBE16(key.Port)))
		}
	}
	return all
}

// l7Addresses maintains the map of the addresses that have an L7 frontend. The
// balancer's lock guards it.
type l7Addresses struct {
	t *table[bpfL7AddressKey, uint8]
	// refs counts the L7 frontends at each address.
	refs map[bpfL7AddressKey]int
}

// claim writes a frontend's address to the map. Follow it with count, or with
// release if the frontend cannot be written.
func (l *l7Addresses) claim(key frontendID) error { return l.t.put(key.l7Address(), 1) }

// count records that a frontend's L7 flag changed from was to is, and releases
// its address if no L7 frontend remains there. After an error the address stays
// with the proxy, which rejects connections that match no frontend.
func (l *l7Addresses) count(key frontendID, was, is bool) error {
	switch {
	case is && !was:
		l.refs[key.l7Address()]++
	case was && !is:
		l.refs[key.l7Address()]--
		return l.release(key)
	}
	return nil
}

// release removes a frontend's address from the map unless an L7 frontend uses it.
func (l *l7Addresses) release(key frontendID) error {
	address := key.l7Address()
	if l.refs[address] > 0 {
		return nil
	}
	delete(l.refs, address)
	return l.t.del(address)
}

// restore syncs the map with the L7 frontends that are in the kernel.
func (l *l7Addresses) restore(frontends map[frontendID]bpfFrontend) error {
	for key, value := range frontends {
		if value.l7() {
			l.refs[key.l7Address()]++
		}
	}

	var err error
	var stale []bpfL7AddressKey
	for address := range l.t.all(&err) {
		if l.refs[address] == 0 {
			stale = append(stale, address)
		}
	}

	errs := []error{err}
	for _, address := range stale {
		errs = append(errs, l.t.del(address))
	}

	for address := range l.refs {
		errs = append(errs, l.t.put(address, 1))
	}
	return errors.Join(errs...)
}

// setL7Target writes or, if target is zero, deletes a frontend's entry in
// bpf/lib/l7_targets.h. Call it before the frontend changes.
func (b *balancer) setL7Target(id frontendID, target netip.AddrPort) error {
	key := id.bpfFrontendKey
	if id.outside {
		key.Cluster = 1
	}
	switch {
	case target.IsValid():
		return b.maps.l7Targets.put(key, bpfL7Target{Address: toIP(target.Addr()), Port: toBE16(target.Port())})
	case b.frontends[id].Flags&uint8(bpfFrontendFlagFRONTEND_L7TARGET) != 0:
		return b.maps.l7Targets.del(key)
	}
	return nil
}
