package lb

import (
	"slices"
	"strings"
	"testing"

	"causeway/internal/l4"
)

func TestNoHealthyBackend(t *testing.T) {
	target := func(cluster string, change ...func(*Target)) Target {
		tt := Target{Cluster: cluster}
		for _, f := range change {
			f(&tt)
		}
		return tt
	}
	terminating := func(t *Target) { t.Terminating = true }
	down := func(t *Target) { t.Quarantined = true }
	for _, test := range []struct {
		name    string
		view    ServiceView
		targets []Target
		want    string
	}{
		{"one is well", inEast(declared(1), declared(2)), []Target{target("east", down), target("west")}, ""},
		{"there is none", inEast(declared(1), declared(2)), nil, "none of the clusters east, west has a healthy backend"},
		{"terminating, and down", inEast(declared(2), declared(1)), []Target{target("east", terminating), target("west", down)}, "none of the clusters east, west has"},
		{"the other does not share", inEast(declared(1), declared(2, unshared)), nil, "cluster east has no healthy backend, and no other cluster shares any"},
		{"not global", inEast(declared(1, private), declared(2)), nil, ""},
		{"not declared here", inEast(declared(2)), nil, ""},
		{"nothing to connect to", inEast(declared(1, ports())), nil, ""},
	} {
		if got := NoHealthyBackend(test.view, slices.Values(test.targets)); (got == "") != (test.want == "") ||
			!strings.HasPrefix(got, test.want) {
			t.Errorf("%s: %q, want %q", test.name, got, test.want)
		}
	}
}

func TestConflicts(t *testing.T) {
	port := func(name string, number uint16, protocol l4.Protocol) ServicePort {
		return ServicePort{Name: name, Protocol: protocol, Port: number}
	}
	sticky := func(s *Service) {
		s.SessionAffinity = 60
		s.Affinity = AffinityRemote
	}
	nodePort := func(s *Service) { s.Ports = []ServicePort{port("http", 80, l4.TCP)}; s.Ports[0].NodePort = 30080 }
	for _, test := range []struct {
		name string
		view ServiceView
		want []string // a substring of each finding
	}{
		{"all say the same", inEast(declared(1), declared(2), declared(3)), nil},
		{"what each may say for itself", inEast(declared(1, sticky), declared(2, nodePort, unshared)), nil},
		{"one has a port more", inEast(declared(1),
			declared(2, ports(port("http", 80, l4.TCP), port("admin", 81, l4.TCP)))), nil},
		{"another number", inEast(declared(1), declared(2, ports(port("http", 8000, l4.TCP)))), []string{"port http is 80/TCP in cluster east and 8000/TCP in cluster west"}},
		{"another protocol", inEast(declared(2, ports(port("http", 80, l4.UDP))),
			declared(1)), []string{"80/TCP in cluster east and 80/UDP in cluster west, so they do not share backends"}},
		{"without a name", inEast(declared(1, ports(port("", 80, l4.TCP))),
			declared(2, ports(port("", 8080, l4.TCP)))),
			[]string{"the unnamed port is 80/TCP in cluster east and 8080/TCP in cluster west, so they do not"}},
		{"one number for two ports", inEast(declared(1), declared(2, ports(port("web", 80, l4.TCP)))), []string{
			`port 80 is named "http" in east and is named "web" in west, so they don't share its backends: give it the same name in both`,
			"port web has no frontend: 100.64.1.10:80/TCP already maps to port http of the same service, as declared by cluster east",
			"port http has no frontend: 100.64.2.10:80/TCP already maps to port web",
		}},
		{"the other is not global", inEast(declared(1), declared(2, private, ports(port("http", 8000, l4.TCP)))), nil},
		{"nor the own", inEast(declared(1, private), declared(2, ports(port("http", 8000, l4.TCP)))), nil},
		{"not declared here", inEast(declared(3), declared(2, ports(port("http", 8000, l4.TCP)))), nil},
	} {
		got := Conflicts(test.view, Resolve(test.view, nil).Refused)
		if len(got) != len(test.want) {
			t.Errorf("%s: %q, want %q", test.name, got, test.want)
			continue
		}
		for i, want := range test.want {
			if !strings.Contains(got[i], want) {
				t.Errorf("%s: %q, want %q", test.name, got[i], want)
			}
		}
	}
}
