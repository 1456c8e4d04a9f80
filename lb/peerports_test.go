package lb

import (
	"net/netip"
	"slices"
	"testing"

	"causeway/internal/l4"
)

func TestFrontendsForPeersBesideCilium(t *testing.T) {
	const clusterIP, inside, outside = "100.64.1.1:80/TCP", "192.0.2.1:30080/TCP", "192.0.2.1:30080/TCP/outside"
	const forPeers, forPeersLocal = " delegates policy", " delegates local policy"
	const balancer = "198.51.100.1:80/TCP/outside"
	node := netip.MustParseAddr("192.0.2.1")
	external := []netip.Addr{node, netip.MustParseAddr("198.51.100.1")}

	for name, c := range map[string]struct {
		change func(*Service)
		want   []string
	}{
		"not global": {func(*Service) {}, []string{outside + forPeers}},
		"Local":      {func(s *Service) { s.ExternalLocal = true }, []string{outside + forPeersLocal}},
		"a host port": {func(s *Service) {
			s.ClusterIPs = nil
			s.ExternalLocal = true
		}, []string{outside + forPeersLocal}},
		"global": {func(s *Service) { s.Global = true }, []string{clusterIP, inside, outside + " delegates"}},
		"global and Local": {
			func(s *Service) {
				s.Global = true
				s.ExternalLocal = true
			}, []string{clusterIP, inside, outside + forPeersLocal},
		},
		"external IPs": {
			func(s *Service) { s.ExternalIPs = external },
			[]string{outside + forPeers, "192.0.2.1:80/TCP/outside" + forPeers, balancer + forPeers},
		},
		"source ranges": {
			func(s *Service) {
				s.ExternalIPs = external
				s.RestrictedIPs = external
			},
			[]string{outside + forPeers, "192.0.2.1:80/TCP/outside" + forPeers, balancer + forPeers},
		},
		"no node port":          {func(s *Service) { s.Ports[0].NodePort = 0 }, nil},
		"lb-l7 without Envoy":   {func(s *Service) { s.Annotations = map[string]string{AnnotationL7: "enabled"} }, []string{outside + forPeers}},
		"Envoy":                 {func(s *Service) { s.EnvoyPorts = []uint16{80} }, []string{outside + forPeers}},
		"Envoy at another port": {func(s *Service) { s.EnvoyPorts = []uint16{81} }, []string{outside + forPeers}},
		"global with Envoy": {
			func(s *Service) {
				s.Global = true
				s.EnvoyPorts = []uint16{80}
			}, []string{clusterIP, inside, outside + forPeers},
		},
	} {
		s := routedService("east", 1, nil)
		s.Ports = []ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80, NodePort: 30080}}
		c.change(&s)
		view := ServiceView{
			Self: "east", SelfID: 1, Node: "node1", NodeAddresses: []netip.Addr{node}, Declared: []Service{s},
			GlobalOnly: true, GlobalExternal: true, LeaveLocalL7: true, PeerPorts: true,
		}

		r := Resolve(view, nil)
		if got := describeFrontends(r); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}

		targets := Targets(view, Backend{
			Cluster: "east", ClusterID: 1, Service: s.Name, Node: "node1", Address: netip.MustParseAddr("10.0.0.1"),
			Ports: []BackendPort{{Name: "http", Protocol: l4.TCP, Port: 8080}},
		})
		for _, f := range r.Frontends {
			if restricted := slices.Contains(s.RestrictedIPs, f.Address) && f.Port == 80; restricted != (f.Sources != "") {
				t.Errorf("%s: %s has the source ranges %q", name, f.FrontendKey, f.Sources)
			}
			if f.Routed != (f.Outside && slices.Contains(s.EnvoyPorts, 80)) {
				t.Errorf("%s: %s is left to Envoy = %v", name, f.FrontendKey, f.Routed)
			}
			if !slices.ContainsFunc(targets, func(target Target) bool { return target.Port == f.ServicePort }) {
				t.Errorf("%s: %s has no target among %v", name, f.FrontendKey, targets)
			}
		}
	}
}
