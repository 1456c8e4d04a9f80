package datapath

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"sync"

	"causeway/identity"
)

// AddressMap maps IP prefixes to identities and nodes for the pod BPF program.
// It is safe for concurrent use.
type AddressMap struct {
	mu sync.Mutex
	t  *table[bpfAddressKey, bpfAddress]
	// node is this node's address, and owner is its cluster.
	node  netip.Addr
	owner identity.ClusterID
	// blackholes is nil until it has been set or read from the map. An address
	// takes precedence over a blackhole with the same prefix.
	blackholes map[bpfAddressKey]bool
	// inherited holds the owners of the entries that were found along with the
	// blackholes, and have been neither updated nor pruned since.
	inherited map[bpfAddressKey]identity.ClusterID
	// held has the owners of the IPs of Hold.
	held map[bpfAddressKey]identity.ClusterID
	// asked has the entries of PutAskedNodes. It is read with the blackholes.
	asked map[netip.Addr]AskedNode
	// keys and values are the buffers of UpdateAll.
	keys   []bpfAddressKey
	values []bpfAddress
}

// Update makes the prefix reachable.
func (m *AddressMap) Update(_ context.Context, a identity.Address) error {
	value, err := m.entry(a)
	if err != nil {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	if err := m.putOtherFamily(a); err != nil {
		return err
	}

	key := toPrefixKey(a.Prefix)
	if err = m.t.put(key, value); err == nil {
		m.dropInherited(key)
	}

	if !isFull(err) {
		return err
	}

	// Older kernels reject even an update of an existing key in a full trie.
	if old, ok, _ := m.t.get(key); !ok || uint32(old.PrefixLen) != key.PrefixLen {
		return err
	}
	return errors.Join(m.t.del(key), m.t.write(key, value))
}

// UpdateAll is Update for many addresses, with one system call for those that the
// previous agent did not have. After an error, some may have been written.
func (m *AddressMap) UpdateAll(addresses iter.Seq[identity.Address]) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if err := m.findBlackholes(); err != nil {
		return err
	}

	m.keys = m.keys[:0]
	m.values = m.values[:0]
	for a := range addresses {
		value, err := m.entry(a)
		if err != nil {
			return err
		}
		if err := m.putOtherFamily(a); err != nil {
			return err
		}
		key := toPrefixKey(a.Prefix)
		if _, inherited := m.inherited[key]; !inherited {
			m.keys = append(m.keys, key)
			m.values = append(m.values, value)
			continue
		}
		if err := m.t.put(key, value); err != nil { // usually unchanged, and only read
			return err
		}
		m.dropInherited(key)
	}
	return writeAll(m.t, m.keys, m.values)
}

func (m *AddressMap) entry(a identity.Address) (bpfAddress, error) {
	if !a.Prefix.IsValid() {
		return bpfAddress{}, fmt.Errorf("address of endpoint %q of cluster %s has no valid prefix",
			a.Endpoint, a.Cluster)
	}

	key := toPrefixKey(a.Prefix)
	value := bpfAddress{
		Identity: uint32(a.Identity), Owner: uint8(a.ClusterID),
		PrefixLen: uint8(key.PrefixLen),
	}
	switch {
	case a.Local || a.NodeAddress == m.node:
		value.Kind = uint8(bpfAddressKindADDRESS_LOCAL)
	case a.NodeAddress.IsValid():
		value.Kind, value.Tunnel = uint8(bpfAddressKindADDRESS_REMOTE), toIP(a.NodeAddress)
	default:
		return bpfAddress{}, fmt.Errorf("address %s is behind node %s/%s, which has no address",
			a.Prefix, a.Cluster, a.Node)
	}
	return value, nil
}

// Displaces reports whether a prefix has a pod's entry with another identity, or one that
// the programs have learned in place of the agent's.
func (m *AddressMap) Displaces(p netip.Prefix, id identity.Number) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := toPrefixKey(p)
	value, ok, _ := m.t.get(key) // A write reports the error.
	if !ok || uint32(value.PrefixLen) != key.PrefixLen || identity.Number(value.Identity).Reserved() {
		return false
	}
	return value.Identity != uint32(id) || value.Learned != 0
}

// Has reports whether exactly this prefix has an entry.
func (m *AddressMap) Has(p netip.Prefix) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := toPrefixKey(p)
	value, ok, _ := m.t.get(key) // A write reports the error.
	return ok && uint32(value.PrefixLen) == key.PrefixLen
}

// HasOnlyCIDR reports whether an IP has no entry, but is in that of another node's CIDR.
func (m *AddressMap) HasOnlyCIDR(ip netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := toPrefixKey(netip.PrefixFrom(ip, ip.BitLen()))
	value, ok, _ := m.t.get(key) // A write reports the error.
	return ok && uint32(value.PrefixLen) < key.PrefixLen && value.Kind == uint8(bpfAddressKindADDRESS_REMOTE)
}

// Inherits reports whether a prefix may have an entry from the previous agent that no
// Update has confirmed.
func (m *AddressMap) Inherits(p netip.Prefix) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.findBlackholes() != nil {
		return true
	}
	_, inherited := m.inherited[toPrefixKey(p)]
	return inherited
}

// Delete makes the prefix unreachable, unless another cluster has taken it over.
func (m *AddressMap) Delete(_ context.Context, a identity.Address) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.deleteOtherFamily(a); err != nil {
		return err
	}
	key := toPrefixKey(a.Prefix)
	value, ok, err := m.t.get(key)
	if err != nil || !ok || uint32(value.PrefixLen) != key.PrefixLen || value.Owner != uint8(a.ClusterID) {
		return err
	}
	return m.remove(key)
}

// Prune removes stale prefixes of synced clusters. It keeps blackholes.
func (m *AddressMap) Prune(
	_ context.Context, desired iter.Seq[identity.Address], synced func(identity.ClusterID) bool,
) error {
	keep := make(map[bpfAddressKey]bool)
	for a := range desired {
		keep[toPrefixKey(a.Prefix)] = true
		if m.isOtherFamily(a) {
			keep[otherFamilyKey(a.NodeAddress)] = true
		}
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	err := m.removeAll(func(k bpfAddressKey, v bpfAddress) bool {
		return !v.blackhole() && !keep[k] && k.Cluster != askedNodesSpace && synced(identity.ClusterID(v.Owner))
	})
	if err != nil {
		return err
	}

	for key, owner := range m.inherited {
		if synced(owner) {
			m.dropInherited(key)
		}
	}
	return nil
}

// HasInherited reports whether a synced cluster may have an entry from the
// previous agent that no Update has confirmed.
func (m *AddressMap) HasInherited(synced func(identity.ClusterID) bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.findBlackholes() != nil {
		return true // Prune reports the error.
	}
	for _, owner := range m.inherited {
		if synced(owner) {
			return true
		}
	}
	return false
}

func (m *AddressMap) dropInherited(key bpfAddressKey) {
	delete(m.inherited, key)
	if len(m.inherited) == 0 {
		m.inherited = nil // a Go map never shrinks
	}
}

// SetBlackholes replaces the set of prefixes that are unreachable unless a
// longer prefix matches. These are the mesh's pod and service CIDRs, so that
// packets to unassigned IPs are dropped with a reason instead of following the
// node's default route.
func (d *Datapath) SetBlackholes(prefixes []netip.Prefix) error {
	return d.addresses.setBlackholes(prefixes)
}

// Hold makes a peer's IP a blackhole whenever it has no entry, or ends that.
func (m *AddressMap) Hold(owner identity.ClusterID, ip netip.Addr, hold bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.held == nil {
		m.held = map[bpfAddressKey]identity.ClusterID{}
	}

	key := toPrefixKey(netip.PrefixFrom(ip, ip.BitLen()))
	if hold {
		m.held[key] = owner
	} else if m.held[key] == owner {
		delete(m.held, key)
	}

	if taken, err := m.taken(key); taken || err != nil {
		return err
	}
	return m.remove(key)
}

// InheritHold is Hold for an IP that the previous agent has held. It reports false,
// and holds nothing, unless the IP's entry is a pod's or a blackhole of that peer.
func (m *AddressMap) InheritHold(owner identity.ClusterID, ip netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	key := toPrefixKey(netip.PrefixFrom(ip, ip.BitLen()))
	value, ok, _ := m.t.get(key)
	// A trie also returns shorter prefixes that contain the IP.
	exact := ok && uint32(value.PrefixLen) == key.PrefixLen
	ofPeer := value.Owner == uint8(owner) && owner != m.owner
	if !exact || !ofPeer {
		return false
	}
	if !value.blackhole() && identity.Number(value.Identity).Reserved() {
		return false
	}

	if m.held == nil {
		m.held = map[bpfAddressKey]identity.ClusterID{}
	}
	m.held[key] = owner
	return true
}

// Blackholes returns the prefixes that were last set, by this agent or the
// previous one.
func (d *Datapath) Blackholes() (prefixes []netip.Prefix, err error) {
	m := d.addresses
	m.mu.Lock()
	defer m.mu.Unlock()
	err = m.findBlackholes()
	for key := range m.blackholes {
		prefixes = append(prefixes, newAddressEntry(key, m.blackhole(key)).Prefix)
	}
	return prefixes, err
}

// findBlackholes reads the map only once, because it may have a million entries.
func (m *AddressMap) findBlackholes() (err error) {
	if m.blackholes != nil {
		return nil
	}

	found := map[bpfAddressKey]bool{}
	others := map[bpfAddressKey]identity.ClusterID{}
	asked := map[netip.Addr]AskedNode{}
	for k, v := range m.t.scan(&err) {
		_, held := m.held[k]
		switch {
		case k.Cluster == askedNodesSpace:
			asked[k.Address.addr()] = AskedNode{Address: v.Tunnel.addr(), DeniesEgress: v.Identity == askedDeniesEgress}
		case !v.blackhole():
			others[k] = identity.ClusterID(v.Owner)
		case !held: // Otherwise it would outlast the hold.
			found[k] = true
		}
	}

	if err == nil {
		m.blackholes = found
		m.inherited = others
		m.asked = asked
	}
	return err
}

func (m *AddressMap) setBlackholes(prefixes []netip.Prefix) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if err := m.findBlackholes(); err != nil {
		return err
	}

	stale := m.blackholes
	m.blackholes = make(map[bpfAddressKey]bool, len(prefixes))
	var errs []error
	for _, p := range prefixes {
		key := toPrefixKey(p)
		m.blackholes[key] = true
		delete(stale, key)
		if taken, err := m.taken(key); err != nil || !taken {
			errs = append(errs, err, m.t.put(key, m.blackhole(key)))
		}
	}

	for key := range stale {
		taken, err := m.taken(key)
		if err == nil && !taken {
			err = m.remove(key)
		}
		if err != nil {
			m.blackholes[key] = true // Retry on the next call.
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// taken reports whether an address entry has exactly this prefix.
func (m *AddressMap) taken(key bpfAddressKey) (bool, error) {
	value, ok, err := m.t.get(key)
	return ok && uint32(value.PrefixLen) == key.PrefixLen && !value.blackhole(), err
}

func (m *AddressMap) removeAll(stale func(bpfAddressKey, bpfAddress) bool) error {
	var err error
	var keys []bpfAddressKey
	for k, v := range m.t.scan(&err) {
		if stale(k, v) {
			keys = append(keys, k)
		}
	}
	errs := []error{err}
	for _, k := range keys {
		errs = append(errs, m.remove(k))
	}
	return errors.Join(errs...)
}

func (m *AddressMap) remove(key bpfAddressKey) error {
	if owner, ok := m.held[key]; ok {
		value := m.blackhole(key)
		value.Owner = uint8(owner) // Chained mode passes on what is this cluster's.
		return m.t.put(key, value)
	}
	if m.blackholes[key] {
		return m.t.put(key, m.blackhole(key))
	}
	return m.t.del(key)
}

func (m *AddressMap) blackhole(key bpfAddressKey) bpfAddress {
	return bpfAddress{
		Owner: uint8(m.owner), Kind: uint8(bpfAddressKindADDRESS_BLACKHOLE),
		PrefixLen: uint8(key.PrefixLen),
	}
}

func (a bpfAddress) blackhole() bool {
	return bpfAddressKind(a.Kind) == bpfAddressKindADDRESS_BLACKHOLE
}
