package controller

import (
	"net/netip"

	"causeway/k8s/objects"
	"causeway/kvstore"
	"causeway/lb/gateway"
	"causeway/lb/routing"
	"causeway/lb/routing/served"
)

// servedAddresses is the task that tells the translator which of the pool's
// addresses no node serves. It runs between the two.
type servedAddresses struct {
	addresses  *addresses
	translator *gateway.Translator
	records    served.Records
	stale      bool
	unserved   map[netip.Addr]bool
}

func (s *servedAddresses) apply(batch kvstore.Batch) {
	s.records.Apply(batch)
	s.stale = true
}

func (s *servedAddresses) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	for id := range changed {
		s.stale = s.stale || id.Kind == routing.KindService || id.Kind == kindNode
	}
	if s.stale {
		s.refresh()
	}
	return nil, func(*objects.Writer) {}
}

func (s *servedAddresses) refresh() {
	unserved := map[netip.Addr]bool{}
	for _, row := range s.addresses.announced {
		for _, a := range row.Addresses {
			if !s.records.Lacks(a) {
				continue
			}
			unserved[a] = true
			if !s.unserved[a] {
				s.translator.SetServed(a, false)
			}
		}
	}
	for a := range s.unserved {
		if !unserved[a] {
			s.translator.SetServed(a, true)
		}
	}
	s.unserved = unserved
	s.stale = false
}
