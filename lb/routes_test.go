package lb

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/l4"
)

func annotated(more ...string) func(*Service) {
	return func(s *Service) {
		s.Annotations = l7(more...)
		if affinity, ok := s.Annotations[AnnotationAffinity]; ok {
			s.Affinity = Affinity(affinity)
		}
	}
}

func TestRoutes(t *testing.T) {
	three := ports(ServicePort{Name: "web", Protocol: l4.TCP, Port: 80, TargetPort: 8080}, ServicePort{
		Name: "rpc", Protocol: l4.TCP, Port: 90, TargetPort: 9090, AppProtocol: "grpc",
	},
		ServicePort{Name: "dns", Protocol: l4.UDP, Port: 53, TargetPort: 53})
	both := ip("100.64.1.10", "fd00:1::a")
	for _, test := range []struct {
		name string
		view ServiceView
		want string // port, number, protocol, retries
	}{
		{"not asked for", inEast(declared(1)), ""},
		{"asked for", inEast(declared(1, annotated())), "web/shop:http/TCP 80 '' 2"},
		{"not global", inEast(declared(1, annotated(), private)), "web/shop:http/TCP 80 '' 2"},
		{"switched off", inEast(declared(1, annotated(AnnotationL7, "disabled", AnnotationL7Retries, "3"))), ""},
		{"the own cluster governs", inEast(declared(1), declared(2, annotated())), ""},
		{"the own cluster governs its options", inEast(declared(2, annotated(AnnotationL7Retries, "5")),
			declared(1, annotated(AnnotationL7Retries, "3"))), "web/shop:http/TCP 80 '' 3"},
		{"without an own one, the lowest ID", inEast(declared(3, annotated(AnnotationL7Retries, "3")),
			declared(2, annotated(AnnotationL7Retries, "5"))), "web/shop:http/TCP 80 '' 5"},
		{"without an own one, the lowest ID, which doesn't ask", inEast(declared(3, annotated()), declared(2)), ""},
		{"a remote one that is not global has no say", inEast(declared(3, annotated()),
			declared(2, private)), "web/shop:http/TCP 80 '' 2"},
		{"several ports, both families", inEast(declared(1, annotated(), three, both)),
			"web/shop:rpc/TCP 90 'h2c' 2, web/shop:rpc/TCP/IPv6 90 'h2c' 2, web/shop:web/TCP 80 '' 2, web/shop:web/TCP/IPv6 80 '' 2"},
		{"a port that another cluster has", inEast(declared(1, annotated()), declared(2, three)),
			"web/shop:http/TCP 80 '' 2, web/shop:rpc/TCP 90 'h2c' 2, web/shop:web/TCP 80 '' 2"},
		{"clients stay on their node", inEast(declared(1,
			annotated(), func(s *Service) { s.InternalLocal = true })), "web/shop:http/TCP/node-local 80 '' 2"},
		{"headless", inEast(declared(1, annotated(), func(s *Service) {
			s.Headless = true
			s.ClusterIPs = nil
		})), ""},
		{"does not parse", inEast(declared(2, annotated(AnnotationL7Retries, "lots"))), ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			var got []string
			routed := map[PortKey]bool{}
			for _, r := range Resolve(test.view, nil).Routes {
				got = append(got, fmt.Sprintf("%s %d '%s' %d", r.Port, r.Number, r.App, r.Options.Retries))
				routed[r.Port] = true
			}
			if strings.Join(got, ", ") != test.want {
				t.Errorf("got  %s\nwant %s", strings.Join(got, ", "), test.want)
			}
			frontends := Resolve(test.view, nil).Frontends
			for _, f := range frontends {
				if f.L7 != routed[f.ServicePort] {
					t.Errorf("frontend %+v, but routes are of %v", f, routed)
				}
			}
		})
	}
}

func TestAnnotationsThatDoNotParseAreAProblem(t *testing.T) {
	view := inEast(declared(2, annotated(AnnotationL7Retries, "lots")))
	if _, on, problem := view.l7(); on || problem == nil || problem.Cluster != "west" ||
		!strings.Contains(problem.Reason, `has the value "lots"`) {
		t.Errorf("problem is %+v", problem)
	}
	if frontends := Resolve(view, nil).Frontends; len(frontends) != 1 || frontends[0].L7 {
		t.Errorf("frontends %+v, want it at L4", frontends)
	}
}

func TestTwoPortsOfOneNumber(t *testing.T) {
	view := inEast(declared(1, annotated()),
		declared(2, ports(ServicePort{Name: "web", Protocol: l4.TCP, Port: 80, TargetPort: 8080}), ip("100.64.1.10")))
	if routes := Resolve(view, nil).Routes; len(routes) != 1 || routes[0].Port.Port != "http" {
		t.Errorf("routes %+v, want those that a frontend leads to", routes)
	}
}

func TestGuardDoesNotEndRoutes(t *testing.T) {
	objects := func(string, netip.Addr) string { return "it is a pod's" }
	r := Resolve(inEast(declared(2, annotated())), objects)
	if len(r.Frontends) != 0 || len(r.Refused) != 1 || len(r.Routes) != 1 {
		t.Errorf("resolved %+v, want a refused frontend, and a route for clients that need none", r)
	}
}

func TestSessionAffinityAtL7(t *testing.T) {
	sticky := func(s *Service) { s.SessionAffinity = 60 }

	o := Resolve(inEast(declared(1, sticky, annotated())), nil).Routes[0].Options
	if o.Algorithm != Hashed || !o.HashClient {
		t.Errorf("session affinity gives %+v", o)
	}

	o = Resolve(inEast(declared(1, sticky, annotated(AnnotationL7Hash, "cookie:id"))), nil).Routes[0].Options
	if o.HashCookie != "id" || o.HashClient {
		t.Errorf("with l7-hash, it gives %+v", o)
	}
}

func TestProblems(t *testing.T) {
	sticky := func(s *Service) { s.SessionAffinity = 60 }
	for _, test := range []struct {
		name string
		view ServiceView
		want string // cluster, and its settings that have no effect
	}{
		{"nothing", inEast(declared(1)), ""},
		{"L7", inEast(declared(1, annotated())), ""},
		{"L7 and session affinity", inEast(declared(1, sticky, annotated()), declared(2)), ""},
		{"does not parse", inEast(declared(1, sticky, annotated(AnnotationL7Retries, "lots"))), "east L7"},
	} {
		var got []string
		for _, p := range Resolve(test.view, nil).Problems {
			got = append(got, p.Cluster+" "+p.What)
			if p.Reason == "" {
				t.Errorf("%s: no reason", test.name)
			}
		}
		if strings.Join(got, ", ") != test.want {
			t.Errorf("%s: %v, want %s", test.name, got, test.want)
		}
	}
}
