package overview

import (
	"strings"
	"testing"

	"causeway/agent/api"
	"causeway/lb"
)

func TestServedFrom(t *testing.T) {
	order, split := []string{"west", "east"}, []lb.ClusterWeight{{Cluster: "east", Weight: 90}, {Cluster: "west"}}
	for _, c := range []struct {
		backends string // by cluster; "!" marks a quarantined one. east is local.
		affinity lb.Affinity
		l7       *lb.L7Options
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
		{"east west", "", &lb.L7Options{Failover: order}, "west: first in the failover order"},
		{"east !west north", "", &lb.L7Options{Failover: order}, "east: failover: no ready backend in west"},
		{"east west north", "", &lb.L7Options{Weights: split}, "east: weights east=90"},
		{"!east north", "", &lb.L7Options{Weights: split}, "north: failover: no ready backend in the preferred clusters"},
		{"east west", "", &lb.L7Options{Affinity: lb.AffinityNearest}, "east: nearest affinity"},
	} {
		s := &api.Service{Frontends: []api.Frontend{{Frontend: lb.Frontend{Affinity: c.affinity}}}}
		for name := range strings.FieldsSeq(c.backends) {
			cluster, quarantined := strings.CutPrefix(name, "!")
			s.Backends = append(s.Backends, api.Backend{Target: lb.Target{
				Cluster: cluster, Local: cluster == "east", Quarantined: quarantined,
			}})
		}
		if c.l7 != nil {
			s.Routes = []lb.Route{{Options: *c.l7}}
		}
		serving := ServedFrom(s)
		if got := strings.Join(serving.Clusters, " ") + ": " + serving.Reason; got != c.want {
			t.Errorf("backends %q: got %q, want %q", c.backends, got, c.want)
		}
	}
}
