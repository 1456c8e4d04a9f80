package lb

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/internal/l4"
)

func routedService(cluster string, id uint8, annotations map[string]string) Service {
	return Service{
		Cluster: cluster, ClusterID: id, Name: Name{"web", "shop"}, Affinity: AffinityNone, Annotations: annotations,
		ClusterIPs: []netip.Addr{netip.AddrFrom4([4]byte{100, 64, id, 1})},
		Ports:      []ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80}, {Name: "admin", Protocol: l4.TCP, Port: 81}},
	}
}

func routedView(use Use, declared ...Service) ServiceView {
	return ServiceView{Self: "east", SelfID: 1, Declared: declared, Uses: map[string]Use{"http": use}}
}

func l7Ports(r Resolution) (ports []string) {
	for _, f := range r.Frontends {
		if f.L7 {
			ports = append(ports, f.ServicePort.Port)
		}
	}
	return ports
}

func TestBackendOfARouteStaysAtL4(t *testing.T) {
	r := Resolve(routedView(GatewayBackend,
		routedService("east", 1, map[string]string{AnnotationFailover: "west,east"})), nil)
	if len(r.Routed) != 1 || r.Routed[0].Port.String() != "web/shop:http/TCP" ||
		!slices.Equal(r.Routed[0].Options.Failover, []string{"west", "east"}) {
		t.Errorf("routed ports: %+v", r.Routed)
	}
	if len(r.Frontends) != 2 || len(l7Ports(r)) > 0 || len(r.Routes) > 0 || len(r.Problems) > 0 {
		t.Errorf("the Service itself has changed: %+v", r)
	}
}

func TestHeadlessBackendHasBothFamilies(t *testing.T) {
	s := routedService("east", 1, nil)
	s.Headless = true
	s.ClusterIPs = nil
	if r := Resolve(routedView(GatewayBackend, s), nil); len(r.Routed) != 2 ||
		r.Routed[0].Port.Family == r.Routed[1].Port.Family {
		t.Errorf("routed ports: %+v", r.Routed)
	}
}

func TestOnlyTheParentPortBecomesL7(t *testing.T) {
	view := routedView(MeshParent, routedService("east", 1, nil))
	r := Resolve(view, nil)
	if !slices.Equal(l7Ports(r), []string{"http"}) || !r.Frontends[0].Routed || len(r.Routes) != 1 ||
		r.Routes[0].Options.Retries != 2 {
		t.Errorf("got %+v", r)
	}
	view.GlobalOnly = true
	view.Declared[0].Global = true
	if r := Resolve(view, nil); len(r.Frontends) != 2 || !slices.Equal(l7Ports(r), []string{"http"}) {
		t.Errorf("in chained mode: %+v", r.Frontends)
	}
}

func TestChainedBackendHasTargetsButNoFrontends(t *testing.T) {
	view := routedView(GatewayBackend, routedService("east", 1, nil))
	view.GlobalOnly = true
	pod := Backend{
		Cluster: "east", ClusterID: 1, Service: Name{"web", "shop"}, Address: netip.MustParseAddr("10.1.1.5"),
		Ports: []BackendPort{{"http", l4.TCP, 8080}},
	}
	if r := Resolve(view, nil); len(r.Routed) != 1 || len(r.Frontends) > 0 || len(Targets(view, pod)) != 1 {
		t.Errorf("got %+v with targets %v", r, Targets(view, pod))
	}
	view.Uses = nil
	if len(Targets(view, pod)) > 0 {
		t.Error("a Service that kube-proxy serves has targets without a route")
	}
}

func TestServiceImportUsesTheOldestExportsAnnotations(t *testing.T) {
	derived := func(cluster string, id uint8, since int64, exported map[string]string) Service {
		s := routedService(cluster, id, map[string]string{AnnotationImport: "shop", AnnotationGlobal: "true"})
		s.Name = DerivedName(s.Name)
		s.Global = true
		if since > 0 {
			s.Annotations[AnnotationExport] = EncodeExport(Export{
				Since: since, Annotations: exported, Ports: []ExportPort{{"http", l4.TCP, 80, "grpc"}},
			})
		}
		return s
	}
	importer := derived("east", 1, 0, nil)
	r := Resolve(routedView(GatewayBackend, importer,
		derived("west", 2, 20, map[string]string{AnnotationFailover: "west"}),
		derived("north", 3, 10, map[string]string{
			AnnotationFailover: "north", AnnotationL7: "enabled", "example.com/team": "a",
		})), nil)
	if len(r.Routed) != 1 || !slices.Equal(r.Routed[0].Options.Failover, []string{"north"}) ||
		r.Routed[0].App != AppHTTP2 || len(l7Ports(r)) > 0 {
		t.Errorf("got %+v", r)
	}

	r = Resolve(routedView(GatewayBackend, importer,
		derived("west", 2, 20, map[string]string{AnnotationL7Retries: "many"})), nil)
	if len(r.Routed) != 1 || r.Routed[0].Options.Retries != 2 || len(r.Problems) != 1 ||
		!strings.Contains(r.Problems[0].Reason, "ServiceExport web/shop") {
		t.Errorf("with an invalid annotation: %+v", r)
	}
}
