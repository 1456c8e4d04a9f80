package overview

import (
	"strings"
	"testing"

	"causeway/lb"
	"causeway/observe/api"
)

func TestServedFrom(t *testing.T) {
	order := &lb.Split{Clusters: []lb.SplitCluster{{Name: "west"}, {Name: "east"}}}
	split := &lb.Split{Clusters: []lb.SplitCluster{{Name: "east", Weight: 90}}}
	nearest := &lb.Split{Nearest: true, Clusters: []lb.SplitCluster{{Name: "east"}, {Name: "west"}, {Name: "north"}}}
	for _, c := range []struct {
		backends string // by cluster; "!" marks a quarantined one. east is local.
		affinity lb.Affinity
		split    *lb.Split
		want     string
	}{
		{"west east", lb.AffinityNone, nil, "east west: all ready backends"},
		{"east !west", lb.AffinityNone, nil, "east: all ready backends"},
		{"east west", lb.AffinityLocal, nil, "east: local affinity"},
		{"!east west", lb.AffinityLocal, nil, "west: failover: no ready local backend"},
		{"east west north", lb.AffinityRemote, nil, "north west: remote affinity"},
		{"east", lb.AffinityRemote, nil, "east: failover: no ready remote backend"},
		{"!east !west", lb.AffinityNone, nil, "east west: fail open: all backends are quarantined"},
		{"", lb.AffinityNone, nil, ": no ready backend"},
		{"east west", "", order, "west: first in the failover order"},
		{"east !west north", "", order, "east: failover: no ready backend in west"},
		{"east west north", "", split, "east: weights east=90"},
		{"!east north", "", split, "north: failover: no ready backend in the preferred clusters"},
		{"east west", "", nearest, "east: nearest affinity"},
		{"!east west north", "", nearest, "west: failover: the one with the lowest RTT"},
	} {
		s := &api.Service{Frontends: []api.Frontend{{Affinity: c.affinity, Split: c.split}}}
		for name := range strings.FieldsSeq(c.backends) {
			cluster, quarantined := strings.CutPrefix(name, "!")
			s.Backends = append(s.Backends, api.Backend{
				Cluster: cluster, Local: cluster == "east", Quarantined: quarantined})
		}
		serving := ServedFrom(s)
		if got := strings.Join(serving.Clusters, " ") + ": " + serving.Reason; got != c.want {
			t.Errorf("backends %q: got %q, want %q", c.backends, got, c.want)
		}
	}
}

func TestSharesComeFromTheProxyForItsFrontends(t *testing.T) {
	s := &api.Service{
		Declared: []lb.Service{{Global: true}}, Frontends: []api.Frontend{{L7: true}, {}},
	}
	for _, cluster := range []string{"east", "west", "west", "west"} {
		s.Backends = append(s.Backends, api.Backend{Cluster: cluster})
	}
	AddShares(s, func(lb.PortKey) *api.Serving {
		return &api.Serving{Shares: map[string]float64{"east": 0.999, "west": 0.001}, Reason: "why"}
	})
	for i, want := range []string{"100% east, <1% west (why)", "25% east, 75% west (all ready backends)"} {
		if got := s.Frontends[i].Serving.String(); got != want {
			t.Errorf("frontend %d: got %q, want %q", i, got, want)
		}
	}
	if steps := Walk(s, nil); steps[len(steps)-1].Detail != s.Frontends[0].Serving.String() {
		t.Errorf("troubleshoot lacks the shares: %v", steps)
	}
}

func TestWalkFindsConflictingExports(t *testing.T) {
	for westPort, match := range map[string]bool{"http": true, "web": false} {
		s := &api.Service{Name: lb.DerivedName(lb.Name{Namespace: "default", Name: "cart"})}
		for cluster, port := range map[string]string{"east": "http", "west": westPort} {
			e := lb.Export{Since: 1, Families: []string{"IPv4"}, Ports: []lb.ExportPort{{Name: port, Protocol: "TCP", Port: 80}}}
			s.Declared = append(s.Declared, lb.Service{Cluster: cluster, Name: s.Name, Annotations: map[string]string{
				lb.AnnotationImport: "cart", lb.AnnotationExport: lb.EncodeExport(e),
			}})
		}
		if step := Walk(s, nil)[2]; step.OK != match {
			t.Errorf("ports http and %s: got %v", westPort, step)
		}
	}
}
