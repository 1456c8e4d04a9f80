package lb

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"causeway/internal/l4"
)

// describeFrontends lists frontends with the settings that chained mode decides.
func describeFrontends(r Resolution) (all []string) {
	for _, f := range r.Frontends {
		text := f.FrontendKey.String()
		words := map[string]bool{
			" L7": f.L7, " policy": f.PolicyOnly, " delegates": f.Delegates, " local": f.PolicyOnly && f.ServicePort.NodeLocal,
		}
		for _, word := range slices.Sorted(maps.Keys(words)) {
			if words[word] {
				text += word
			}
		}
		if f.L7Target.IsValid() {
			text += fmt.Sprint(" to ", f.L7Target)
		}
		all = append(all, text)
	}
	for _, p := range r.Problems {
		all = append(all, "problem: "+p.What)
	}
	return all
}

func TestWhatAChainedNodeServes(t *testing.T) {
	const clusterIP, inside, outside = "100.64.1.1:80/TCP", "192.0.2.1:30080/TCP", "192.0.2.1:30080/TCP/outside"
	l7 := map[string]string{AnnotationL7: "enabled"}
	external := map[string]string{AnnotationL7: "enabled", AnnotationL7External: "true"}
	route := map[string]Use{"http": MeshParent}
	const proxied = " to 100.64.1.1:80"
	for name, c := range map[string]struct {
		change func(*ServiceView, *Service)
		want   []string
	}{
		"not global": {func(*ServiceView, *Service) {}, nil},
		"global": {
			func(_ *ServiceView, s *Service) { s.Global = true }, []string{clusterIP, inside, outside + " delegates"},
		},
		"external traffic stays local": {
			func(_ *ServiceView, s *Service) {
				s.Global = true
				s.ExternalLocal = true
			}, []string{clusterIP, inside},
		},
		"lb-l7": {func(_ *ServiceView, s *Service) { s.Annotations = l7 }, []string{clusterIP + " L7"}},
		"lb-l7 with Cilium": {func(v *ServiceView, s *Service) {
			s.Annotations = l7
			v.LeaveLocalL7 = true
		}, nil},
		"a mesh route": {func(v *ServiceView, _ *Service) { v.Uses = route }, []string{clusterIP + " L7"}},
		"L7 for external clients": {
			func(_ *ServiceView, s *Service) { s.Annotations = external },
			[]string{clusterIP + " L7", inside + proxied, outside + " delegates" + proxied},
		},
		"the same in CNI mode": {
			func(v *ServiceView, s *Service) {
				s.Annotations = external
				v.GlobalOnly = false
			},
			[]string{clusterIP + " L7", inside + proxied, outside + proxied},
		},
		"L7 without the opt-in": {
			func(v *ServiceView, s *Service) {
				s.Annotations = l7
				v.GlobalOnly = false
			},
			[]string{clusterIP + " L7", inside, outside},
		},
		"L7 with a Local traffic policy": {
			func(v *ServiceView, s *Service) {
				s.Annotations = external
				s.ExternalLocal = true
				v.GlobalOnly = false
			},
			[]string{clusterIP + " L7", inside, outside, "problem: L7 for external clients"},
		},
	} {
		s := routedService("east", 1, nil)
		s.Ports = []ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80, NodePort: 30080}}
		view := ServiceView{
			Self: "east", SelfID: 1, Declared: []Service{s}, GlobalOnly: true, GlobalExternal: true,
			NodeAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		}
		c.change(&view, &view.Declared[0])
		if got := describeFrontends(Resolve(view, nil)); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestChainedServiceOutsideItsBoundaryIsNotLeftToKubeProxy(t *testing.T) {
	own := Service{
		Cluster: "east", ClusterID: 1, Name: Name{Namespace: "shop", Name: "db"},
		ClusterIPs:  []netip.Addr{netip.MustParseAddr("10.96.0.9")},
		ExternalIPs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		Ports:       []ServicePort{{Protocol: "TCP", Port: 80}},
	}

	for selector, want := range map[ClusterSelector]int{"cluster=east": 0, "cluster=west": 2, NoClusters: 2} {
		view := ServiceView{Self: "east", SelfID: 1, GlobalOnly: true, GlobalExternal: true, Declared: []Service{own}}
		view.Boundary = Fleet{"east": ""}.Boundary("east", selector)

		taken := map[netip.Addr]bool{}
		for _, f := range Resolve(view, nil).Frontends {
			taken[f.Address] = !f.PolicyOnly
		}
		if len(taken) != want || (want > 0 && !taken[own.ClusterIPs[0]]) {
			t.Errorf("%s: Causeway takes %v", selector, taken)
		}
	}
}
