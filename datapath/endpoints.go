package datapath

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"

	"causeway/identity"
)

// EndpointMap connects local pods by attaching the pod BPF program to their
// veths and recording them in the endpoint map. Its methods are safe for
// concurrent use, and act on the calling thread's network namespace.
type EndpointMap struct {
	mu        sync.Mutex
	t         *table[bpfEndpointKey, bpfEndpoint]
	former    *table[uint32, bpfFormer]
	owner     identity.ClusterID
	attach    func(ifindex int) error
	detach    func(ifindex int) error
	hasPolicy func(ifindex uint32) (bool, error)
	// attachInside attaches what a pod needs in its own network namespace.
	attachInside func(identity.Endpoint) error
	// connected is called once an endpoint is in the map.
	connected func(identity.Endpoint)
	sidecars  namespaceSet
	podLinks  namespaceSet
	shaper    tunnelShaper
	// chained means that pods have a network before they are connected here.
	chained bool
}

// Update connects the endpoint at each of its addresses. It attaches the BPF
// program first, so that a reachable endpoint can never spoof its source. In chained
// mode it attaches last: the pod may be running, and the program would drop its packets
// as spoofed during the milliseconds that attaching takes.
func (m *EndpointMap) Update(_ context.Context, ep identity.Endpoint) error {
	value, err := m.entry(ep)
	if err != nil {
		return fmt.Errorf("endpoint %s: %w", ep.ID(), err)
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	if !m.chained {
		if err := m.attach(ep.IfIndex); err != nil {
			return fmt.Errorf("endpoint %s: %w", ep.ID(), err)
		}
	}

	shaped, err := m.shaper.adopt(value)
	if err != nil {
		return fmt.Errorf("endpoint %s: %w", ep.ID(), err)
	}

	var added []bpfEndpointKey
	replaced := make(map[uint32]bool)
	for _, key := range endpointKeys(ep) {
		old, existed, err := m.t.get(key)
		if err == nil && old.Ifindex == value.Ifindex && old.Identity != value.Identity {
			err = m.saveFormerIdentity(old)
		}

		// The same interface keeps its flags, except the one that the shaper decides.
		value.Flags = uint8(bpfEndpointFlagENDPOINT_WATCHED)
		if old.Ifindex == value.Ifindex {
			value.Flags = old.Flags &^ uint8(bpfEndpointFlagENDPOINT_SHAPED)
		}
		value.Flags |= shaped
		if err == nil {
			err = m.put(key, value)
		}
		if err != nil {
			return err
		}
		if existed && old.Ifindex != value.Ifindex {
			replaced[old.Ifindex] = true
		}
		if old.Ifindex != value.Ifindex {
			added = append(added, key)
		}
	}
	if m.chained {
		if err := m.attach(ep.IfIndex); err != nil {
			return errors.Join(fmt.Errorf("endpoint %s: %w",
				ep.ID(), err), m.remove(added, replaced))
		}
	}
	m.connected(ep)
	return errors.Join(m.updateSidecar(ep), m.addPodLink(ep), m.detachAll(replaced))
}

// restoreLimits applies the pods' egress limits to a tunnel device that may be new, and
// removes those that have ended without the agent.
func (m *EndpointMap) restoreLimits() error {
	m.mu.Lock()
	defer m.mu.Unlock()

	var listErr error
	var errs []error
	for _, ep := range m.t.all(&listErr) {
		_, err := m.shaper.adopt(ep)
		errs = append(errs, err)
	}
	return errors.Join(append(errs, listErr, m.shaper.prune(m.t))...)
}

// saveFormerIdentity keeps a pod reachable by its previous identity, for
// senders that have not seen the change yet; see bpf/lib/expected_identity.h.
func (m *EndpointMap) saveFormerIdentity(old bpfEndpoint) error {
	former, _, err := m.former.get(old.Ifindex)
	if err != nil || former.Identities[0] == old.Identity {
		return err
	}

	// Labels that alternate must not displace the others.
	displaced := slices.Index(former.Identities[:], old.Identity)
	if displaced < 0 {
		displaced = len(former.Identities) - 1
	}

	copy(former.Identities[1:], former.Identities[:displaced])
	former.Identities[0] = old.Identity
	return m.former.write(old.Ifindex, former)
}

// put writes an entry, and flags it if the pod has a policy. It keeps the flags
// that the programs set. The caller holds mu.
func (m *EndpointMap) put(key bpfEndpointKey, value bpfEndpoint) error {
	enforced, err := m.hasPolicy(value.Ifindex)
	if err != nil {
		return err
	}
	value.Flags &^= uint8(bpfEndpointFlagENDPOINT_POLICY)
	if enforced {
		value.Flags |= uint8(bpfEndpointFlagENDPOINT_POLICY)
	}
	return m.t.put(key, value)
}

// updatePolicyFlag refreshes that flag if the pod is already connected.
func (m *EndpointMap) updatePolicyFlag(ep identity.Endpoint) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, key := range endpointKeys(ep) {
		value, ok, err := m.t.get(key)
		if ok {
			err = m.put(key, value)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Delete disconnects the endpoint. Its veth remains but passes no traffic.
// Addresses reassigned to another endpoint are kept.
func (m *EndpointMap) Delete(_ context.Context, ep identity.Endpoint) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	var stale []bpfEndpointKey
	for _, key := range endpointKeys(ep) {
		value, ok, err := m.t.get(key)
		if err != nil {
			return err
		}
		if ok && value.Ifindex == uint32(ep.IfIndex) {
			stale = append(stale, key)
		}
	}

	if len(stale) == 0 {
		return nil
	}
	return m.remove(stale, map[uint32]bool{uint32(ep.IfIndex): true})
}

// Prune disconnects stale endpoints once the local cluster has synced.
func (m *EndpointMap) Prune(
	_ context.Context, desired iter.Seq[identity.Endpoint], synced func(identity.ClusterID) bool,
) error {
	keep := make(map[bpfEndpointKey]bool)
	for ep := range desired {
		for _, key := range endpointKeys(ep) {
			keep[key] = true
		}
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	var err error
	var stale []bpfEndpointKey
	used := make(map[uint32]bool)
	unused := make(map[uint32]bool)
	for k, v := range m.t.all(&err) {
		if keep[k] || !synced(identity.ClusterID(v.Owner)) {
			used[v.Ifindex] = true
			continue
		}
		stale = append(stale, k)
		unused[v.Ifindex] = true
	}

	// A dual-stack pod may have lost only one of its addresses.
	maps.DeleteFunc(unused, func(ifindex uint32, _ bool) bool { return used[ifindex] })
	if err == nil {
		err = m.podLinks.prune(used)
	}
	return errors.Join(err, m.remove(stale, unused))
}

// remove deletes the entries first, so that anything the pods send before their
// links are down is dropped as spoofed.
func (m *EndpointMap) remove(keys []bpfEndpointKey, ifindexes map[uint32]bool) error {
	var errs []error
	for _, key := range keys {
		errs = append(errs, m.t.del(key))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return m.detachAll(ifindexes)
}

func (m *EndpointMap) detachAll(ifindexes map[uint32]bool) error {
	var errs []error
	for ifindex := range ifindexes {
		errs = append(errs, m.detach(int(ifindex)), m.former.del(ifindex))
		errs = append(errs, m.sidecars.remove(ifindex), m.podLinks.remove(ifindex))
	}
	if len(ifindexes) > 0 {
		errs = append(errs, m.shaper.prune(m.t))
	}
	return errors.Join(errs...)
}

func (m *EndpointMap) entry(ep identity.Endpoint) (value bpfEndpoint, err error) {
	if !ep.Address.IsValid() {
		return value, errors.New("it has no address")
	}
	if ep.IfIndex <= 0 {
		return value, fmt.Errorf("its link %q has no interface index", ep.HostLink)
	}

	value = bpfEndpoint{
		Ifindex: uint32(ep.IfIndex), Identity: uint32(ep.Identity), Owner: uint8(m.owner),
	}
	if l, err := netlink.LinkByIndex(ep.IfIndex); err == nil && l.Attrs().NetNsID < math.MaxUint16 {
		value.Netns = uint16(l.Attrs().NetNsID + 1)
	}

	if value.Mac, err = toMAC(ep.MAC); err != nil {
		return value, err
	}
	value.HostMac, err = toMAC(ep.HostMAC)
	return value, err
}

func endpointKeys(ep identity.Endpoint) (keys []bpfEndpointKey) {
	for _, a := range ep.Addresses() {
		keys = append(keys, bpfEndpointKey{Address: toIP(a), Cluster: addressSpace})
	}
	return keys
}
