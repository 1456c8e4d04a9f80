package hostservices

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/internal/l4"
	"causeway/lb"
)

// exposeIn returns the declarations after a request, and checks that they are stable.
func exposeIn(t *testing.T, d declarations, fields string) (declarations, *spec) {
	t.Helper()
	s, err := request(t, d, fields)
	if err != nil {
		t.Fatal(err)
	}

	if service := d.generate(s, nil); service != nil {
		service.Cluster = "vms"
		service.ClusterIPs = []netip.Addr{netip.MustParseAddr("100.64.0.1")}
		d.local = service
	}
	if derived := d.derive(s, true, time.Unix(200, 0)); derived != nil {
		d.derived = derived
	}

	if again := d.derive(s, false, time.Unix(300, 0)); again != nil {
		t.Errorf("the next pass changes %+v to %+v", d.derived, again)
	}
	return d, s
}

func TestHostJoinsAPeersExport(t *testing.T) {
	east := lb.Export{
		Since: 500, Headless: true, Families: []string{"IPv4"}, Labels: map[string]string{"team": "a"},
		Ports:       []lb.ExportPort{{Name: "client", Protocol: l4.TCP, Port: 4222}},
		Annotations: map[string]string{lb.AnnotationOnlyClusters: "region=eu"},
	}
	d, s := exposeIn(t, declarations{exports: map[string]lb.Export{"east": east}}, "ports: [{port: 4222}, {name: admin, port: 8222}]")

	own, _ := d.derived.Export()
	merged := lb.MergeExports(map[string]lb.Export{"east": east, "vms": own})
	if len(merged.Conflicts) > 0 || fmt.Sprint(merged.Ports) != "[client 4222/TCP]" || !d.derived.Headless {
		t.Errorf("the host has changed the service: %+v", merged)
	}

	slices := lb.SlicesFor("vm1.example", *d.derived, []lb.EndpointView{{
		Addresses: []netip.Addr{netip.MustParseAddr("10.9.0.2")}, ID: "shop/web-vm1", Ready: true, Service: web.Name,
		Ports: []lb.ServicePort{tcp("", 4222, 4222), tcp("", 8222, 8222)},
	}}, nil)
	if len(slices) != 1 || len(slices[0].Ports) != 1 || slices[0].Backends[0].Hostname != "vm1-example" {
		t.Errorf("got the slices %+v, want one with a named member and the exported port", slices)
	}

	// Another host of the group may not know the peer's export, which has gained a port.
	east.Ports = append(east.Ports, lb.ExportPort{Name: "cluster", Protocol: l4.TCP, Port: 1222})
	d.exports["east"] = east
	d.derived = d.derive(s, false, time.Now())
	d.exports = nil
	d.partial = true
	if changed := d.derive(s, false, time.Now()); changed != nil || lb.OnlyClusters(d.derived.Annotations) != "region=eu" {
		t.Errorf("without the peer's export, %+v becomes %+v", d.derived, changed)
	}

	// The peer decides, even if its export is now the newer one.
	east.Since = time.Now().Unix()
	east.Headless = false
	d.exports = map[string]lb.Export{"east": east}
	if changed := d.derive(s, false, time.Now()); changed == nil || changed.Headless {
		t.Errorf("after the peer has changed the type, got %+v", changed)
	}
}

func TestHostExportsOnlyOnRequest(t *testing.T) {
	d, _ := exposeIn(t, declarations{}, "ports: [{port: 80}]")
	if d.derived != nil {
		t.Fatalf("it is exported as %+v", d.derived)
	}

	d, _ = exposeIn(t, d, "ports: [{port: 80}], headless: true")
	d, s := exposeIn(t, d, "ports: [{port: 80}, {port: 81}]") // on another host
	if !d.derived.Headless || len(d.derived.Ports) != 2 {
		t.Errorf("got %+v, want a headless Service with both ports", d.derived)
	}

	d.served = true
	d, _ = exposeIn(t, d, "ports: [{port: 80}], export: true")
	if !d.derived.Headless {
		t.Error("one host has changed the type for the other")
	}
	for fields, want := range map[string]string{
		"ports: [{port: 80, hostPort: 8080}], headless: true": "80 cannot lead to 8080",
		"ports: [{port: 80}], headless: true":                 "other members serve it at a cluster IP",
	} {
		if _, err := request(t, declarations{served: true, derived: &lb.Service{}}, fields); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", fields, err, want)
		}
	}

	d.local.Ports[0].Controls = lb.ControlClosed
	d.exports = map[string]lb.Export{"east": {Headless: true}}
	if _, err := request(t, d, "ports: [{port: 80}], export: true"); err == nil || !strings.Contains(d.exportProblem(s), "access control") {
		t.Errorf("with an access control, got the error %v and the problem %q", err, d.exportProblem(s))
	}
}
