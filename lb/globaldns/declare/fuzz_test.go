package declare

import (
	"testing"

	"causeway/lb"
	"causeway/lb/globaldns"
)

func FuzzAnnotations(f *testing.F) {
	f.Add("a.g.test, *.b.g.test", "192.0.2.1,2001:db8::1", "east=90,west=10")
	f.Add("A.g.test.", "lb.example.com", "east=1")
	f.Fuzz(func(t *testing.T, hosts, target, weights string) {
		s := Parse(map[string]string{Annotation: "true", AnnotationHosts: hosts, AnnotationTarget: target, lb.AnnotationClusters: weights})
		for _, host := range s.Hosts {
			d := globaldns.Declaration{
				Namespace: "shop", Kind: "Service", Name: "web",
				Endpoint: s.target, Split: s.split, Hosts: []globaldns.DeclaredHost{{Name: host}},
			}
			if err := d.Check(); err != nil && len(s.Problems) == 0 {
				t.Errorf("agents reject %+v: %v", d, err)
			}
		}
	})
}
