package datapath

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"causeway/lb"
)

// groups is the number of backend groups in a service: local and remote.
const groups = int(bpfBackendGroupGROUPS)

// portID identifies a service port in the kernel: the first 8 bytes of the
// SHA-256 of its String. A restarted agent uses it to match services to ports.
type portID uint64

func newPortID(k lb.PortKey) portID {
	sum := sha256.Sum256([]byte(k.String()))
	return portID(binary.BigEndian.Uint64(sum[:8]))
}

// balancer holds the load balancer's state: a mirror of the kernel's maps, and
// the targets that wait for a frontend. lbslots.go has the writes that change a
// service's backends.
type balancer struct {
	mu   sync.Mutex
	maps *Maps
	// frontends mirrors the kernel. services and byID index the same services
	// by port and by ID.
	frontends map[frontendID]bpfFrontend
	services  map[portID]*service
	byID      map[uint32]*service
	// wanted holds the targets of ports without a frontend. They are not in the
	// kernel.
	wanted map[portID]map[backendKey]target
	// inherited is the result of indexInherited, or nil.
	inherited map[bpfIpAddr][]inheritedBackend
	// inheritedIPs has its keys in order, once a CIDR has been looked up.
	inheritedIPs []netip.Addr
	// lastPort caches the ID of a port, whose targets usually arrive together.
	lastPort struct {
		key lb.PortKey
		id  portID
	}
	// The last IDs allocated. A freed ID is reused only after the counter wraps.
	lastService, lastBackend uint32
	backendIDs               idSet
	// udpChanged is signaled when a UDP backend changes; see udpsockets.go.
	udpChanged chan struct{}

	// Each optional feature has its own maps.
	l7      l7Addresses
	sources sourceRanges
	splits  splitTables
	maglevs maglevTables
}

// portID is newPortID with a cache. The caller must hold mu.
func (b *balancer) portID(k lb.PortKey) portID {
	if last := &b.lastPort; last.key != k || last.id == 0 {
		last.key, last.id = k, newPortID(k)
	}
	return b.lastPort.id
}

// frontendID identifies a frontend and the map that holds it.
type frontendID struct {
	bpfFrontendKey
	// outside selects the map for external clients instead of the one for local
	// sockets.
	outside bool
}

// service is a port of a service that has at least one frontend.
type service struct {
	id        uint32
	port      portID
	frontends int
	// slots holds each group's active backends, followed by its quarantined ones.
	slots    [groups][]*backend
	active   [groups]int
	backends map[backendKey]*backend
	// excluded has the clusters whose inherited backends have been removed.
	excluded lb.ClusterSet
	// dirty means that a change failed halfway, so the kernel may differ from
	// this state.
	dirty bool
}

type backendKey struct {
	address bpfIpAddr // unlike netip.Addr, has no pointer for the GC to scan
	port    uint16
	// copy counts the slots of a weighted target from 0, without gaps.
	copy uint16
}

// backend is a target in a slot.
type backend struct {
	index int
	id    uint32
	value bpfBackend
	group uint8
	// wanted is false while the backend is only known from a previous agent's maps.
	wanted bool
}

// target is a desired backend.
type target struct {
	group       uint8
	quarantined bool
	value       bpfBackend
}

func (b bpfBackend) key() backendKey {
	return backendKey{address: b.Address, port: toBE16(b.Port), copy: b.Copy}
}

// serviceAt returns a frontend and its service, or nil. The caller must hold mu.
func (b *balancer) serviceAt(f lb.FrontendKey) (*service, bpfFrontend) {
	key, err := frontendKey(f)
	if err != nil {
		return nil, bpfFrontend{}
	}
	policy := b.frontends[key]
	return b.byID[policy.Service], policy
}

// hasOtherBackend reports whether a frontend has an active backend besides one.
func (b *balancer) hasOtherBackend(f lb.FrontendKey, besides netip.AddrPort) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	svc, _ := b.serviceAt(f)
	if svc == nil {
		return false
	}

	for group, slots := range svc.slots {
		for _, be := range slots[:svc.active[group]] {
			if be.value.Address != toIP(besides.Addr()) {
				return true
			}
		}
	}
	return false
}

// setFrontend points the frontend at the targets of port.
func (b *balancer) setFrontend(key frontendID, policy bpfFrontend, port portID) error {
	svc, err := b.serviceOf(port)
	if err != nil {
		return err
	}

	old, existed := b.frontends[key]
	policy.Service = svc.id
	if existed && old == policy {
		return nil
	}

	if policy.l7() {
		// Mark the address as the proxy's before any connection is sent to it.
		if err := b.l7.claim(key); err != nil {
			return errors.Join(err, b.destroyUnused(svc))
		}
	}

	if err := b.putFrontend(key, policy); err != nil {
		return errors.Join(err, b.l7.release(key), b.destroyUnused(svc))
	}

	b.frontends[key] = policy
	b.notifyUDP(key.Protocol)
	err = b.l7.count(key, old.l7(), policy.l7())

	// A service lives as long as a frontend refers to it, so move the reference.
	if existed && old.Service == svc.id {
		return err
	}

	svc.frontends++
	if existed {
		err = errors.Join(err, b.release(old.Service))
	}
	return err
}

// putFrontend writes a frontend, and enables the lookups that it needs.
func (b *balancer) putFrontend(key frontendID, policy bpfFrontend) error {
	if err := b.maps.frontendsOf(key.outside).put(key.bpfFrontendKey, policy); err != nil {
		return err
	}
	if flag := b.flagFor(key); flag != nil {
		return flag.set(true)
	}
	return nil
}

// flagFor returns the flag without which the programs skip a frontend, or nil.
func (b *balancer) flagFor(key frontendID) *usedFlag {
	switch {
	case key.outside:
		return &b.maps.outsideUsed
	case key.Cluster == redirectSpace:
		return &b.maps.redirectsUsed
	}
	return nil
}

// neededFlags returns the flags that the current frontends need.
func (b *balancer) neededFlags() (flags []*usedFlag) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for key := range b.frontends {
		if flag := b.flagFor(key); flag != nil && !slices.Contains(flags, flag) {
			flags = append(flags, flag)
		}
	}
	return flags
}

func (b *balancer) deleteFrontend(key frontendID) error {
	old, ok := b.frontends[key]
	if !ok {
		return nil
	}
	if err := b.maps.frontendsOf(key.outside).del(key.bpfFrontendKey); err != nil {
		return err
	}

	err := b.setL7Target(key, netip.AddrPort{})
	delete(b.frontends, key)
	b.notifyUDP(key.Protocol) // The sockets of a local redirect return to the Service.
	errs := []error{
		err, b.maglevs.removeFrontend(key, old.Service), b.l7.count(key, old.l7(), false), b.release(old.Service),
		b.forgetMoves(key),
	}
	if key.outside {
		errs = append(errs, b.sources.retain(key.bpfFrontendKey, nil))
	}
	return errors.Join(errs...)
}

// serviceOf returns the service of port, creating it if necessary. A new service
// gets all waiting targets, so that they are in place before its first frontend.
func (b *balancer) serviceOf(port portID) (*service, error) {
	if svc := b.services[port]; svc != nil {
		return svc, nil
	}
	svc := &service{
		id: b.newServiceID(), port: port,
		backends: make(map[backendKey]*backend, len(b.wanted[port])),
	}
	b.services[port] = svc
	b.byID[svc.id] = svc
	if err := b.fill(svc, b.wanted[port]); err != nil {
		return nil, errors.Join(err, b.destroyUnused(svc))
	}
	delete(b.wanted, port)
	return svc, nil
}

// release drops a frontend's reference to the service, and destroys it with the
// last one.
func (b *balancer) release(id uint32) error {
	svc := b.byID[id]
	if svc == nil {
		return nil
	}
	svc.frontends--
	return b.destroyUnused(svc)
}

func (b *balancer) destroyUnused(svc *service) error {
	if svc.frontends > 0 {
		return nil
	}
	delete(b.services, svc.port)
	delete(b.byID, svc.id)

	// The targets still exist, and wait for the port's next frontend.
	for _, be := range svc.backends {
		if be.wanted {
			b.want(svc.port, target{
				group:       be.group,
				quarantined: be.value.State == uint8(bpfBackendStateBACKEND_QUARANTINED),
				value:       be.value,
			})
		}
	}

	errs := []error{b.maps.services.del(svc.id), b.setSplit(svc, nil), b.maglevs.drop(svc.id)}
	for group, slots := range svc.slots {
		for i, be := range slots {
			errs = append(errs, b.maps.slots.del(slotKey(svc.id, group, i)), b.maps.backends.del(be.id))
			b.backendIDs.remove(be.id)
		}
	}
	return errors.Join(errs...)
}

// setSplit replaces a service's split; nil removes it. A change can displace
// UDP sockets, and alters the weights in the Maglev table.
func (b *balancer) setSplit(svc *service, to *lb.Split) error {
	changed, err := b.splits.set(svc, to)
	if changed {
		b.notifyUDP(unix.IPPROTO_UDP)
		b.maglevs.invalidate(svc)
	}
	return err
}

// want keeps a target until its port has a frontend.
func (b *balancer) want(port portID, t target) {
	if b.wanted[port] == nil {
		b.wanted[port] = make(map[backendKey]target)
	}
	b.wanted[port][t.value.key()] = t
}

func (b *balancer) setTarget(port portID, t target) error {
	svc := b.services[port]
	if svc == nil {
		b.want(port, t)
		return nil
	}
	return b.changeBackend(svc, t.value.key(), &t, func() error { return b.put(svc, t) })
}

// put adds the target to the service, or updates its group and quarantine state.
func (b *balancer) put(svc *service, t target) error {
	t.value.Service = svc.id
	be := svc.backends[t.value.key()]
	if be == nil {
		return b.add(svc, t)
	}
	be.wanted = true

	// Adding before removing never leaves the service without this backend.
	if be.group != t.group {
		return errors.Join(b.add(svc, t), b.remove(svc, be))
	}

	if be.value != t.value {
		if err := b.maps.backends.put(be.id, t.value); err != nil {
			return err
		}
		be.value = t.value
	}

	switch {
	case t.quarantined && svc.isActive(be):
		return b.quarantine(svc, be)
	case !t.quarantined && !svc.isActive(be):
		return b.readmit(svc, be)
	}
	return nil
}

func (b *balancer) deleteTarget(port portID, key backendKey) error {
	delete(b.wanted[port], key)
	if len(b.wanted[port]) == 0 {
		delete(b.wanted, port)
	}
	svc := b.services[port]
	if svc == nil || svc.backends[key] == nil {
		return nil
	}
	svc.backends[key].wanted = false
	return b.changeBackend(svc, key, nil, func() error { return b.remove(svc, svc.backends[key]) })
}

// deleteCopies deletes a target's copies from first on. It starts with the last,
// so that a failure leaves no gap.
func (b *balancer) deleteCopies(port portID, first backendKey) error {
	exists := func(key backendKey) bool {
		_, wanted := b.wanted[port][key]
		return wanted || (b.services[port] != nil && b.services[port].backends[key] != nil)
	}
	key := first
	for exists(key) {
		key.copy++
	}

	for key != first {
		key.copy--
		if err := b.deleteTarget(port, key); err != nil {
			return err
		}
	}
	return nil
}

func (b *balancer) newServiceID() uint32 {
	b.lastService = nextFree(b.lastService, func(id uint32) bool { return b.byID[id] != nil })
	return b.lastService
}

func (b *balancer) newBackendID() uint32 {
	b.lastBackend = nextFree(b.lastBackend, b.backendIDs.has)
	return b.lastBackend
}

// nextFree returns the next unused ID after last. It never returns 0.
func nextFree(last uint32, used func(uint32) bool) uint32 {
	for {
		last++
		if last != 0 && !used(last) {
			return last
		}
	}
}

func newTarget(t lb.Target) (target, error) {
	protocol, err := toProtocol(t.Port.Protocol)
	if err != nil {
		return target{}, fmt.Errorf("backend %s of %s: %w", t.Address, t.Port, err)
	}
	if !t.Address.IsValid() || t.Number == 0 {
		return target{}, fmt.Errorf("backend of %s has no valid address and port: %s, %d",
			t.Port, t.Address, t.Number)
	}

	group := uint8(bpfBackendGroupGROUP_REMOTE)
	if t.Local {
		group = uint8(bpfBackendGroupGROUP_LOCAL)
	}

	state := bpfBackendStateBACKEND_ACTIVE
	if t.Quarantined {
		state = bpfBackendStateBACKEND_QUARANTINED
	}

	return target{group: group, quarantined: t.Quarantined, value: bpfBackend{
		Address: toIP(t.Address), Port: toBE16(t.Number), Protocol: protocol,
		Cluster: addressSpace, Owner: t.ClusterID,
		State: uint8(state),
	}}, nil
}
