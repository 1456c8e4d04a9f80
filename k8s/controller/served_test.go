package controller

import (
	"net/netip"
	"testing"

	"causeway/k8s/controller/pool"
	"causeway/kvstore"
	"causeway/lb/gateway"
	"causeway/lb/routing"
	"causeway/lb/routing/served"
)

func TestAnnouncedAddressesWithoutARecordAreUnserved(t *testing.T) {
	address := netip.MustParseAddr("192.0.2.9")
	s := &servedAddresses{
		addresses: newAddresses(pool.Pool{}), translator: gateway.New(gateway.Config{}), records: served.Records{},
	}
	s.addresses.announce(nil, routing.ID{Name: "web"}, &routing.Announcement{Addresses: []netip.Addr{address}})
	for _, step := range []struct {
		kind     kvstore.EventKind
		key      string
		unserved bool
	}{
		{kvstore.EventPut, "mark", true}, {kvstore.EventPut, address.String(), false},
		{kvstore.EventDelete, address.String(), true}, {kvstore.EventDelete, "mark", false},
	} {
		event := kvstore.Event{Kind: step.kind,
			Key: served.Prefix + step.key}
		s.apply(kvstore.Batch{Events: []kvstore.Event{event}})
		s.update(nil)
		if s.unserved[address] != step.unserved {
			t.Errorf("after %+v, the unserved addresses are %v", step, s.unserved)
		}
	}
}
