package lb

import "testing"

func TestProxiedPortsDrain(t *testing.T) {
	l7 := map[string]string{AnnotationL7: "enabled"}
	for name, c := range map[string]struct {
		annotations          map[string]string
		access               Access
		proxied              []uint16
		chained              bool
		l7, draining, served bool
	}{
		"never at L7":       {served: true},
		"still at L7":       {annotations: l7, proxied: []uint16{80}, served: true, l7: true},
		"left L7":           {proxied: []uint16{80}, served: true, l7: true, draining: true},
		"another port":      {proxied: []uint16{81}, served: true},
		"closed":            {access: Access{Guarded: true}, proxied: []uint16{80}, served: true},
		"chained":           {proxied: []uint16{80}, chained: true, served: true, l7: true, draining: true},
		"chained, finished": {chained: true},
	} {
		s := routedService("east", 1, c.annotations)
		r := Resolve(ServiceView{
			Self: "east", Declared: []Service{s}, Access: c.access, Proxied: c.proxied, GlobalOnly: c.chained,
		}, nil)

		if (len(r.Frontends) > 0) != c.served {
			t.Errorf("%s: got the frontends %+v", name, r.Frontends)
		}
		for _, f := range r.Frontends {
			if f.Port == 80 && (f.L7 != c.l7 || f.Draining != c.draining) {
				t.Errorf("%s: got %+v", name, f)
			}
		}
		for _, route := range r.Routes {
			if route.Number == 80 && (route.Draining != c.draining || route.Options.Algorithm == "") {
				t.Errorf("%s: got %+v", name, route)
			}
		}
	}
}
