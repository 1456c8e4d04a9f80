package mismatch

import (
	"net/netip"
	"slices"
	"testing"

	"causeway/internal/l4"
	"causeway/internal/scope"
	"causeway/lb"
	"causeway/observe/api"
)

func declared(cluster string) lb.Service {
	return lb.Service{
		Cluster: cluster, Name: lb.Name{Namespace: "shop", Name: "cart"}, Global: true, Shared: true,
		ClusterIPs: []netip.Addr{netip.MustParseAddr("10.96.0.1")},
		Ports:      []lb.ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80}},
	}
}

func TestFind(t *testing.T) {
	ready := func(s *Service) {
		p := s.Declared[1].Ports[0]
		s.Targets = slices.Values([]lb.Target{{
			Cluster: "west", Port: lb.PortKey{Port: p.Name, Protocol: p.Protocol, Family: lb.IPv4},
		}})
	}
	alone := func(west api.Peer) func(*Service) {
		return func(s *Service) {
			s.Declared = s.Declared[:1]
			s.Peers = func() []api.Peer { return []api.Peer{west} }
		}
	}
	for name, c := range map[string]struct {
		change  func(*Service)
		id      string
		failing bool
	}{
		"served":           {change: ready},
		"no pods anywhere": {change: func(*Service) {}},
		"unready pods": {change: func(s *Service) {
			s.Declared[0].Unready = 1
			s.Declared[1].Shared = false
		}},
		"peer is down":   {change: alone(api.Peer{Name: "west", State: "not connected"})},
		"no peer has it": {alone(api.Peer{Name: "west", State: "connected"}), api.MismatchNotGlobal, true},
		"import scope": {
			alone(api.Peer{Name: "west", State: "connected", Scope: scope.Scope{Import: scope.None()}}), api.MismatchScope, true,
		},
		"not global here": {func(s *Service) { s.Declared[0].Global = false }, api.MismatchNotGlobal, false},
		"not shared, and a third cluster has only clients": {func(s *Service) {
			s.Declared = append(s.Declared, declared("north"))
			s.Declared[1].Shared = false
		}, api.MismatchNotShared, true},
		"protocol": {func(s *Service) { s.Declared[1].Ports[0].Protocol = l4.UDP; ready(s) }, api.MismatchPorts, true},
		"one of two ports": {func(s *Service) {
			s.Declared[0].Ports = append(s.Declared[0].Ports, lb.ServicePort{Name: "admin", Protocol: l4.TCP, Port: 81})
			ready(s)
		}, api.MismatchPorts, false},
		"family without targets": {
			func(s *Service) { s.Declared[1].ClusterIPs[0] = netip.MustParseAddr("fd00::1") }, api.MismatchIPFamily, true,
		},
	} {
		s := Service{
			Self: "east", Declared: []lb.Service{declared("east"), declared("west")},
			Targets: slices.Values([]lb.Target{}), Namesakes: func() []lb.Service { return nil },
		}
		c.change(&s)
		if got := Find(s); (got == nil) != (c.id == "") || (got != nil && (got.ID != c.id || got.Failing != c.failing)) {
			t.Errorf("%s: got %+v, want %q, failing: %t", name, got, c.id, c.failing)
		}
	}
}
