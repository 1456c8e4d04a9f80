package hostservices

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
)

var web = lb.Name{Namespace: "shop", Name: "web"}

func tcp(name string, port, target uint16) lb.ServicePort {
	return lb.ServicePort{Name: name, Protocol: l4.TCP, Port: port, TargetPort: target}
}

func inPeer(ports ...lb.ServicePort) declarations {
	return declarations{peers: []lb.Service{{Cluster: "east", Name: web, Global: true, Ports: ports}}}
}

func request(t *testing.T, d declarations, fields string) (*spec, error) {
	t.Helper()
	want := api.HostService{Service: web.String()}
	if err := yaml.UnmarshalStrict([]byte("{"+fields+"}"), &want); err != nil {
		t.Fatal(err)
	}
	return resolve(want, d, []netip.Addr{netip.MustParseAddr("192.0.2.1")})
}

func TestRequests(t *testing.T) {
	peer := inPeer(tcp("http", 80, 8080))
	for fields, want := range map[string]string{
		"ports: [{port: 80}]":                     "http=80/TCP to 80.",
		"ports: [{port: 8080}]":                   "http=80/TCP to 8080.",
		"ports: [{port: 80, hostPort: 3000}]":     "http=80/TCP to 3000.",
		"ports: [{name: http, port: 3000}]":       "http=80/TCP to 3000.",
		"ports: [{port: 80}, {name: b, port: 9}]": "b=9/TCP, http=80/TCP to 80.",

		"":                                    "no port",
		"ports: [{port: 3000}]":               "--port 80:3000",
		"ports: [{name: web, port: 80}]":      "(http=80/TCP)",
		"ports: [{port: 80, protocol: SCTP}]": "SCTP",
		"ports: [{port: 80}, {port: 8080}]":   "listed twice",

		"ports: [{port: 80}], service: web":                                 "NAMESPACE/NAME",
		"ports: [{port: 80}], addresses: [192.0.2.1]":                       "to 80.",
		"ports: [{port: 80}], addresses: [192.0.2.2]":                       "not this host's",
		"ports: [{port: 80}], addresses: ['fe80::1']":                       "link-local",
		"ports: [{port: 80}], addresses: ['::1']":                           "use 127.0.0.1",
		"ports: [{port: 80}], labels: {io.cilium.k8s.policy.cluster: east}": "reserved",
		"ports: [{port: 80}], health: {http: 'http://example.com/'}":        "/healthz",
		"ports: [{port: 80}], health: {timeout: 0s}":                        "want a duration",
	} {
		s, err := request(t, peer, fields)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%s to %d.", describePorts(peer.generate(s, nil).Ports), s.Ports[0].HostPort)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", fields, got, want)
		}
	}
}

func TestHostsAgreeOnTheService(t *testing.T) {
	var d declarations
	a, _ := request(t, d, "ports: [{port: 80}]")
	b, _ := request(t, d, "ports: [{port: 80, hostPort: 8080}, {port: 80, protocol: UDP}]")
	settle := func(want string) {
		t.Helper()
		for i, s := range []*spec{a, b, a, b} {
			if next := d.generate(s, nil); next != nil {
				d.local = next
				if i > 1 {
					t.Errorf("the hosts keep changing it: %v", next.Ports)
				}
			}
		}
		if got, err := describePorts(d.local.Ports), lb.CheckPorts(d.local.Ports); got != want || err != nil {
			t.Errorf("got %s, want %s: %v", got, want, err)
		}
	}
	d.peers = inPeer(tcp("", 80, 80)).peers
	settle("80-udp=80/UDP, 80=80/TCP")
	if problem, _ := d.mismatch(a); problem+lb.PortsDiffer(append(d.peers, *d.local)) != "" {
		t.Errorf("a second port breaks the peer's unnamed one: %s", problem)
	}
	d.peers = inPeer(tcp("http", 80, 80)).peers
	settle("80-udp=80/UDP, http=80/TCP")
	d.peers = inPeer(tcp("other", 80, 80)).peers
	settle("80-udp=80/UDP, http=80/TCP")
	if problem, _ := d.mismatch(a); !strings.Contains(problem, "east has other=80/TCP") {
		t.Errorf("got %q", problem)
	}
}

func TestAppliedServiceNeverBecomesGlobal(t *testing.T) {
	d := declarations{local: &lb.Service{Name: web, Selector: map[string]string{"tier": "web"}, Ports: []lb.ServicePort{tcp("", 80, 80)}}}
	s, err := request(t, d, "ports: [{port: 80}]")
	if err != nil || s.Labels["tier"] != "web" {
		t.Fatalf("got %+v, %v", s, err)
	}
	for _, d := range []declarations{d, {}} {
		if got := d.generate(s, nil); got != nil {
			t.Errorf("%+v is replaced with %+v", d.local, got)
		}
	}
}

func TestExplain(t *testing.T) {
	f := identity.Forward{Protocol: l4.TCP, Port: 80, To: netip.MustParseAddrPort("192.0.2.1:80")}
	for listener, want := range map[string]string{
		"0.0.0.0": "firewall", "192.0.2.1": "firewall", "192.0.2.9": "--address 192.0.2.9", "::1": "all IPv4 addresses",
	} {
		if got := explain(f, []netip.Addr{netip.MustParseAddr(listener)}, errors.New("refused")); !strings.Contains(got.Error(), want) {
			t.Errorf("%s: got %q, want %q", listener, got, want)
		}
	}
}
