package lb

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/l4"
)

func TestSelectMirrored(t *testing.T) {
	const local = AnnotationAffinity + ":local"
	for _, tt := range []struct{ annotations, backends, want, limit string }{
		{"", "east west north", "east west north", ""},
		{"", "east west/drained north/down", "east", ""},
		{"", "west/down", "", ""},
		{"", "west/drained north/cordoned", "west", ""},
		{"", "west/down north/cordoned", "north", ""},
		{local, "east west", "east", ""},
		{local, "east/terminating west", "west", ""},
		{local, "east/down west", "west", ""},
		{local, "east/drained west", "west", "local pods"},
		{local, "east/drained west/drained", "east", ""},
		{local, "east west/ipv6 north/metrics", "east", ""},
		{local, "west/ipv6", "west", ""},
		{local + " " + AnnotationMinReady + ":2", "east west", "east west", "no weights"},
		{AnnotationAffinity + ":nearest", "west north", "north", ""},
		{AnnotationAffinity + ":remote", "east west", "west", "local pods"},
		{AnnotationFailover + ":east,west", "west north", "west", ""},
		{AnnotationFailover + ":east,west", "west/down north", "north", ""},
		{AnnotationClusters + ":east=100,west=0", "east west", "east", ""},
		{AnnotationClusters + ":east=90,west=10", "east west north", "east west", "no weights"},
		{AnnotationPrefer + ":region", "east west north", "east west", ""},
	} {
		s := Service{
			Cluster: "east", ClusterID: 1, Global: true, Annotations: map[string]string{AnnotationGlobal: "true"},
			ClusterIPs: []netip.Addr{netip.MustParseAddr("10.96.0.9")}, Ports: []ServicePort{{Protocol: l4.TCP, Port: 80}},
		}
		for annotation := range strings.FieldsSeq(tt.annotations) {
			key, value, _ := strings.Cut(annotation, ":")
			s.Annotations[key] = value
		}
		options, err := ParseAnnotations(s.Annotations)
		if err != nil {
			t.Fatal(err)
		}
		s.Affinity = options.Affinity
		var backends []MirrorBackend
		for text := range strings.FieldsSeq(tt.backends) {
			cluster, state, _ := strings.Cut(text, "/")
			b := Backend{
				Cluster: cluster, Address: netip.MustParseAddr("10.0.0.1"), Terminating: state == "terminating",
				Ports: []BackendPort{{Protocol: l4.TCP, Port: 8080}},
			}
			switch state {
			case "ipv6":
				b.Address = netip.MustParseAddr("fd00::1")
			case "metrics":
				b.Ports[0].Name = state
			}
			backends = append(backends, MirrorBackend{b, state == "down", state == "cordoned", state == "drained"})
		}
		selected, limit := SelectMirrored(ServiceView{
			Self: "east", SelfID: 1, Declared: []Service{s}, Nearest: []string{"north", "west"},
			Labels: Fleet{"east": "region=eu", "west": "region=eu", "north": "region=us"},
		}, backends)
		var got []string
		for i, b := range backends {
			if selected[i] {
				got = append(got, b.Cluster)
			}
		}
		if strings.Join(got, " ") != tt.want || !strings.Contains(limit, tt.limit) || (limit == "") != (tt.limit == "") {
			t.Errorf("%+v: got %q and the limit %q", tt, got, limit)
		}
	}
}
