package moves

import (
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
)

// ownerChanges records which of this node's pod addresses have recently changed owner.
// A label change does not count, because the pod is still the same backend.
type ownerChanges struct {
	pods    map[string]identity.Endpoint
	owners  map[netip.Addr]string
	changes map[netip.Addr]change
}

type change struct {
	at time.Time
	// identity is the one that the pod started with, or identity.Unknown for a free address.
	// A node that has that in its entry would take a later one for another pod's.
	identity identity.Number
	sent     bool
}

func newOwnerChanges() *ownerChanges {
	return &ownerChanges{
		pods: map[string]identity.Endpoint{}, owners: map[netip.Addr]string{}, changes: map[netip.Addr]change{},
	}
}

func (n *ownerChanges) record(ep identity.Endpoint, gone bool, now time.Time) {
	id := ep.ID()
	old, known := n.pods[id]
	for _, a := range old.Addresses() {
		if n.owners[a] == id && (gone || !slices.Contains(ep.Addresses(), a)) {
			delete(n.owners, a)
			n.changes[a] = change{at: now}
		}
	}
	if gone {
		delete(n.pods, id)
		return
	}
	n.pods[id] = ep
	// Pods that an earlier agent has announced appear when this one starts.
	isNew := known || now.Sub(ep.Created) < announceFor
	for _, a := range ep.Addresses() {
		if isNew && (n.owners[a] != id || old.IfIndex != ep.IfIndex) {
			n.changes[a] = change{at: now, identity: ep.Identity}
		}
		n.owners[a] = id
	}
}

// take returns the identities at the addresses to announce: all recent ones, or
// only those not returned before. That of a free address is identity.Unknown.
func (n *ownerChanges) take(now time.Time, all bool) map[netip.Addr]identity.Number {
	due := map[netip.Addr]identity.Number{}
	for a, c := range n.changes {
		switch {
		case now.Sub(c.at) > announceFor:
			delete(n.changes, a)
		case all || !c.sent:
			c.sent = true
			due[a] = c.identity
			n.changes[a] = c
		}
	}
	return due
}
