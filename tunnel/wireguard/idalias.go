package wireguard

import (
	"maps"
	"net/netip"
	"slices"

	"causeway/identity"
)

// A mesh tunnel address contains the cluster ID. A peer that knows this cluster by
// an alias ID expects the address of that ID, so each slot has one more address
// for each such ID; see identity.IDAlias.

// countAlias adjusts the number of peers that use the address of an alias ID.
func (p *peers) countAlias(id identity.ClusterID, by int) {
	if id == 0 {
		return
	}
	p.knownAs[id] += by
	if p.knownAs[id] == 0 {
		delete(p.knownAs, id)
	}
}

// wantedAddresses returns the slot's own addresses, followed by those of the alias
// IDs that peers use.
func (t *slotRouting) wantedAddresses(peers *peers) []netip.Addr {
	all := slices.Clone(t.own)
	mesh := t.own[len(t.own)-1]
	for _, id := range slices.Sorted(maps.Keys(peers.knownAs)) {
		if a := identity.AddressInCluster(mesh, id); !slices.Contains(all, a) {
			all = append(all, a)
		}
	}
	return all
}

// applyAliases adds and removes addresses and their rules after the peers have changed.
func (t *slotRouting) applyAliases(peers *peers) error {
	wanted := t.wantedAddresses(peers)
	if slices.Equal(wanted, t.addresses) {
		return nil
	}
	t.addresses = wanted
	planned := *t
	planned.repaired = func(string, int) {} // no other program has removed them
	if err := planned.ensureAddresses(); err != nil {
		return err
	}
	return planned.ensureRules()
}
