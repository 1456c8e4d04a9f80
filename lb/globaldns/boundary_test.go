package globaldns

import (
	"testing"

	"causeway/internal/scope"
	"causeway/lb"
)

func TestAnswersStayWithinTheBoundary(t *testing.T) {
	const name = "shop.example.com"
	document := func(cluster string, only lb.ClusterSelector) *Document {
		return &Document{Cluster: cluster, Hostname: cluster, Hosts: []Host{{Name: name, Only: only}}}
	}
	view := View{
		Self: "ohio", Zones: []string{"example.com"}, Imports: map[string]scope.Namespaces{"paris": {}},
		Labels: lb.Fleet{"ohio": "area=us", "paris": "area=eu"},
	}
	parisDead := Health{Clusters: map[string]ClusterState{"ohio": {Alive: true}}}
	for only, want := range map[lb.ClusterSelector]string{"": "ohio", "area=eu": "paris", "invalid": ""} {
		r := Resolve(view, name, []*Document{document("ohio", only), document("paris", "")})
		if got := r.Record.Answer(false, parisDead, 0).Cluster; got != want || (r.Unbounded == "") != (only == "") {
			t.Errorf("with %q the answer is %q, want %q; the warning is %q", only, got, want, r.Unbounded)
		}
	}
}
