package lb

import (
	"fmt"
	"net/netip"
	"testing"

	"causeway/identity"
	"causeway/internal/l4"
)

func TestEachPodResolvesANamedPort(t *testing.T) {
	var pods []EndpointView
	for i, label := range []string{"TCP-8080", "UDP-53_TCP-9090", "", "TCP-8080", "UDP-53"} {
		labels := map[string]string{"app": "web"}
		if label != "" {
			labels[identity.PortLabels+"http"] = label
		}
		address := netip.AddrFrom4([4]byte{10, 0, 0, byte(i)})
		pods = append(pods, EndpointView{Addresses: []netip.Addr{address}, ID: fmt.Sprint("shop/", i), Labels: labels, Ready: true})
	}

	for fallback, want := range map[uint16]string{
		0:  "map[shop/0:8080 shop/1:9090 shop/3:8080]",
		81: "map[shop/0:8080 shop/1:9090 shop/2:81 shop/3:8080]",
	} {
		service := Service{
			Name: Name{"shop", "web"}, Selector: map[string]string{"app": "web"},
			Ports: []ServicePort{{Protocol: l4.TCP, Port: 80, TargetName: "http", TargetPort: fallback}},
		}

		// The earlier slices have all pods together.
		numbered := service
		numbered.Ports = []ServicePort{{Protocol: l4.TCP, Port: 80, TargetPort: 8080}}
		previous := SlicesFor("node1", numbered, pods, nil)

		got := map[string]uint16{}
		for _, s := range SlicesFor("node1", service, pods, previous) {
			for _, b := range s.Backends {
				got[b.Endpoint] = s.Ports[0].Port
			}
		}
		if fmt.Sprint(got) != want {
			t.Errorf("with the number %d: got %v, want %s", fallback, got, want)
		}
	}
}
