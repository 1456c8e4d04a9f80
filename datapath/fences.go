package datapath

import (
	"errors"
	"iter"
	"maps"
	"net/netip"

	"causeway/identity"
)

// fenceByte begins the key of a fence in the learned map. See bpf/lib/learned_addresses.h.
const fenceByte = 0xff

// Fences makes the proxies' connections to some IPs fail. They outlast the agent. It is safe
// for concurrent use.
type Fences struct{ d *Datapath }

// Fences returns the node's fences.
func (d *Datapath) Fences() Fences { return Fences{d} }

// Add fences an IP.
func (f Fences) Add(ip netip.Addr) error {
	key := toIP(ip)
	key.Bytes[0] = fenceByte
	return f.d.learned.put(key, bpfLearned{})
}

// AddInherited fences the IPs of synced clusters that have an entry from the previous agent
// and are not desired. A desired one may only be waiting for its Update.
func (f Fences) AddInherited(desired iter.Seq[identity.Address], synced func(identity.ClusterID) bool) error {
	keep := make(map[bpfAddressKey]bool)
	for a := range desired {
		keep[toPrefixKey(a.Prefix)] = true
	}

	m := f.d.addresses
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.findBlackholes(); err != nil {
		return err
	}

	for key, owner := range m.inherited {
		prefix := key.prefix()
		if keep[key] || !prefix.IsSingleIP() || !synced(owner) {
			continue
		}
		if err := f.Add(prefix.Addr()); err != nil {
			return err
		}
	}
	return nil
}

// Clear removes all fences.
func (f Fences) Clear() (err error) {
	for key := range maps.Collect(f.d.learned.all(&err)) {
		if key.Bytes[0] == fenceByte {
			err = errors.Join(err, f.d.learned.del(key))
		}
	}
	return err
}
