package lb

import (
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"causeway/internal/codec"
	"causeway/internal/l4"
)

func guardedInWest(controls Controls) (Service, Backend) {
	s := routedService("west", 2, nil)
	s.Global = true
	s.Shared = true
	s.Affinity = AffinityNone
	s = s.WithControls(func(Name) Access { return Access{Ports: map[string]Controls{"http": controls}} })
	b := Backend{Cluster: "west", Service: s.Name, Address: netip.MustParseAddr("10.2.1.5")}
	for _, p := range s.Ports {
		b.Ports = append(b.Ports, BackendPort{Name: p.Name, Protocol: l4.TCP, Port: p.Port})
	}
	return s, b
}

func TestPeersBackendsNeedTheSameKindsOfControl(t *testing.T) {
	for _, c := range []struct {
		theirs, ours Controls
		reason       string
	}{
		{"", "", ""},
		{"basicAuth", "", "west requires basicAuth, which east does not enforce: apply the same access control in east"},
		{"basicAuth", "basicAuth,jwt", ""},
		{"basicAuth,rateLimits", "rateLimits", "requires basicAuth, which"},
		{"jwt", "route.jwt", "requires jwt"}, // Our gateways would skip it.
		{"route.jwt", "route.jwt", ""},
		{"route.jwt", "jwt", ""},
		{ControlClosed, "jwt", "see the status of west"},
		{"future", "jwt", "requires future"},
	} {
		s, b := guardedInWest(c.theirs)
		view := ServiceView{Self: "east", Declared: []Service{s}, Access: Access{Ports: map[string]Controls{"http": c.ours}}}
		targets := Targets(view, b)
		withheld := view.Withheld()
		if used := targets[0].Port.Port == "http"; used != (c.reason == "") || len(targets)+len(withheld) != 2 ||
			!strings.Contains(fmt.Sprint(withheld), c.reason) {
			t.Errorf("%+v: targets %v, withheld %v", c, targets, withheld)
		}
	}
}

func TestRestrictedServiceIsNotStoredAsShared(t *testing.T) {
	s, _ := guardedInWest("jwt")
	var plain Service
	if err := codec.Unmarshal(EncodeService(s), &plain); err != nil || plain.Shared {
		t.Errorf("a reader without controls gets %+v, %v", plain, err)
	}
	key := ServiceKey("west", s.Name)
	if got, err := DecodeService(key, EncodeService(s)); err != nil || !reflect.DeepEqual(got, s) {
		t.Errorf("got %+v, %v; want %+v", got, err, s)
	}
	s.Ports[0].Controls = "jwt\x1b[2J"
	if _, err := DecodeService(key, EncodeService(s)); err == nil {
		t.Error("a control character was accepted")
	}
}

func TestRestrictedPortsAreNotMirrored(t *testing.T) {
	s, b := guardedInWest("jwt")
	if got, ok := s.Mirrored(b); !ok || !reflect.DeepEqual(got.Ports, b.Ports[1:]) {
		t.Errorf("got %v, %t; want only the other port", got.Ports, ok)
	}
	b.Ports = b.Ports[:1]
	for _, s.Headless = range []bool{false, true} {
		if _, ok := s.Mirrored(b); ok != s.Headless {
			t.Errorf("headless %t: mirrored %t", s.Headless, ok)
		}
	}
}

func TestExportPublishesItsServicesControls(t *testing.T) {
	export := EncodeExport(Export{Ports: []ExportPort{{Name: "http", Protocol: l4.TCP, Port: 80}}})
	s := routedService("east", 1, map[string]string{AnnotationImport: "shop", AnnotationExport: export})
	access := map[Name]Access{s.Name: {Guarded: true, Seen: []string{"http"}, Ports: map[string]Controls{"http": "jwt"}}}
	s.Name = DerivedName(s.Name)
	s.Shared = true
	if got := s.WithControls(func(n Name) Access { return access[n] }).Ports; got[0].Controls != "jwt" || got[1].Controls != "" {
		t.Errorf("got %+v", got)
	}
}

func TestPortsThatTheControllerHasNotSeenAreClosed(t *testing.T) {
	for _, chained := range []bool{false, true} {
		s := routedService("east", 1, nil)
		s.Ports[0].NodePort = 30080
		view := routedView(GatewayBackend, s)
		view.GlobalOnly = chained
		view.Access = Access{Guarded: true, Seen: []string{"old", s.Ports[1].Name}}
		view.NodeAddresses = []netip.Addr{netip.MustParseAddr("192.0.2.1")}
		r := Resolve(view, nil)
		if len(r.Frontends) != 4 || len(r.Routed) > 0 {
			t.Errorf("chained %t: got %+v", chained, r)
		}
		for _, f := range r.Frontends {
			if want := f.Port != 81; f.Restricted != want || (f.Closed != "") != want || f.L7 || f.L7Target.IsValid() {
				t.Errorf("chained %t: got %+v", chained, f)
			}
		}
	}
}
