package lb

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/internal/l4"
)

func TestRestrictedPortsLeadToTheProxyOrNowhere(t *testing.T) {
	const clusterIP, proxied = "100.64.1.1:80/TCP", " to 100.64.1.1:80"
	external := []string{"192.0.2.1:30080/TCP", "192.0.2.1:30080/TCP/outside", "192.0.2.9:80/TCP", "192.0.2.9:80/TCP/outside"}
	open := []string{clusterIP + " L7"}
	closed := append([]string{clusterIP}, external...)
	for _, key := range external {
		open = append(open, key+proxied)
	}
	chained := func(v *ServiceView) {
		v.GlobalOnly = true
		v.GlobalExternal = true
	}
	for name, c := range map[string]struct {
		change func(*ServiceView, *Service)
		cause  string
	}{
		"by default":            {func(*ServiceView, *Service) {}, ""},
		"externalTrafficPolicy": {func(_ *ServiceView, s *Service) { s.ExternalLocal = true }, ""},
		"internalTrafficPolicy": {func(_ *ServiceView, s *Service) { s.InternalLocal = true }, ""},
		"chained":               {func(v *ServiceView, s *Service) { chained(v); s.ExternalLocal = true }, ""},
		"beside Cilium":         {func(v *ServiceView, _ *Service) { chained(v); v.LeaveLocalL7 = true }, ""},
		"TLS":                   {func(_ *ServiceView, s *Service) { s.Ports[0].AppProtocol = "https" }, "appProtocol"},
	} {
		s := routedService("east", 1, nil)
		s.Ports = []ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80, NodePort: 30080}}
		s.ExternalIPs = []netip.Addr{netip.MustParseAddr("192.0.2.9")}
		view := routedView(MeshParent|Restricted, s)
		view.NodeAddresses = []netip.Addr{netip.MustParseAddr("192.0.2.1")}
		c.change(&view, &view.Declared[0])
		r := Resolve(view, nil)
		want := open
		r.Problems = nil
		if c.cause != "" {
			want = closed
		}
		if got := describeFrontends(r); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
		for _, f := range r.Frontends {
			// The kernel follows an L7Target only to a frontend of the same port.
			if !f.Restricted || f.ServicePort != r.Frontends[0].ServicePort ||
				!strings.Contains(f.Closed, c.cause) || (f.Closed == "") != (c.cause == "") {
				t.Errorf("%s: got %+v", name, f)
			}
		}
		if c.cause == "" && !r.Routes[0].Restricted {
			t.Errorf("%s: the proxy is not told: %+v", name, r.Routes)
		}
	}
}

func TestAllFrontendsTakesOnlyItsPortFromKubeProxy(t *testing.T) {
	s := routedService("east", 1, nil)
	s.Ports[0].NodePort = 30080
	s.Ports[1].NodePort = 30081
	view := routedView(MeshParent|AllFrontends, s)
	view.GlobalOnly = true
	view.GlobalExternal = true
	view.NodeAddresses = []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	want := []string{
		"100.64.1.1:80/TCP L7", "100.64.1.1:81/TCP", "192.0.2.1:30080/TCP to 100.64.1.1:80",
		"192.0.2.1:30080/TCP/outside delegates to 100.64.1.1:80",
	}
	if got := describeFrontends(Resolve(view, nil)); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPeersAddressesOfARestrictedServiceAreRestricted(t *testing.T) {
	east := routedService("east", 1, nil)
	west := routedService("west", 2, nil)
	east.Global = true
	west.Global = true
	r := Resolve(routedView(MeshParent|Restricted, east, west), nil)
	for _, f := range r.Frontends {
		if want := f.Port == 80; f.Restricted != want || f.L7 != want || len(r.Frontends) != 4 {
			t.Errorf("got %+v among %d", f, len(r.Frontends))
		}
	}
}

func TestServiceImportDoesNotBypassItsServicesRestriction(t *testing.T) {
	export := EncodeExport(Export{Ports: []ExportPort{{Name: "http", Protocol: l4.TCP, Port: 80}}})
	for name, c := range map[string]struct {
		use            Use
		export         string
		closed, routed bool
	}{
		"exported":             {ExportRestricted, export, true, false},
		"with its own control": {ExportRestricted | Restricted | MeshParent, export, false, true},
		"only imported":        {ExportRestricted, "", false, true},
	} {
		s := routedService("east", 1, map[string]string{AnnotationImport: "shop", AnnotationExport: c.export})
		s.Name = DerivedName(s.Name)
		r := Resolve(routedView(c.use|GatewayBackend, s), nil)
		if f := r.Frontends[0]; (f.Closed != "") != c.closed || (c.closed && (f.L7 || !f.Restricted)) ||
			(len(r.Routed) > 0) != c.routed {
			t.Errorf("%s: got %+v, and for gateways %+v", name, f, r.Routed)
		}
	}
}

func TestExcludedIPOfARestrictedPortIsClosed(t *testing.T) {
	s := routedService("east", 1, nil)
	s.Ports = []ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80}}
	s.Unexposed = []FrontendKey{{Address: netip.MustParseAddr("192.0.2.9"), Port: 80, Protocol: l4.TCP}}
	view := routedView(MeshParent|Restricted, s)
	view.GlobalOnly = true

	r := Resolve(view, nil)
	r.Problems = nil
	want := []string{"100.64.1.1:80/TCP L7", "192.0.2.9:80/TCP", "192.0.2.9:80/TCP/outside"}
	if got := describeFrontends(r); !slices.Equal(got, want) || !r.Frontends[2].Restricted {
		t.Errorf("the frontends are %q, want %q", got, want)
	}
}
