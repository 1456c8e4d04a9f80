package lb

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/internal/l4"
)

// withAnnotations sets annotations on a service without L7 load balancing.
func withAnnotations(pairs ...string) func(*Service) {
	return func(s *Service) {
		s.Annotations = map[string]string{}
		for i := 0; i < len(pairs); i += 2 {
			s.Annotations[pairs[i]] = pairs[i+1]
		}
	}
}

func splitText(f Frontend) string {
	if f.Split == nil {
		return ""
	}
	text := f.Split.String()
	for _, c := range f.Split.Clusters {
		text += fmt.Sprint(" ", c.ID)
	}
	if f.Split.Strict {
		text += " strict"
	}
	return text
}

func TestSplits(t *testing.T) {
	weights := withAnnotations(AnnotationClusters, "west=10,east=90")
	for _, c := range []struct {
		name     string
		declared []Service
		want     string
		problem  string
	}{
		{name: "none", declared: []Service{declared(1), declared(2)}},
		{name: "weights", declared: []Service{declared(1, weights), declared(2)}, want: "east=90,west=10 1 2"},
		{name: "weight 0", declared: []Service{declared(1,
			withAnnotations(AnnotationClusters, "east=0,west=1")), declared(2)}, want: "west=1 2"},
		{name: "failover", declared: []Service{declared(1,
			withAnnotations(AnnotationFailover, "west,east")), declared(2)}, want: "west>east 2 1"},
		{name: "strict", declared: []Service{declared(1,
			withAnnotations(AnnotationFailover, "west,east", AnnotationFailoverStrict, "true"))}, want: "west>east 2 1 strict"},
		{name: "a peer whose declaration is not read yet", declared: []Service{declared(1,
			withAnnotations(AnnotationFailover, "north,east"))}, want: "north>east 3 1"},
		{name: "unknown clusters", declared: []Service{declared(1, withAnnotations(AnnotationFailover, "moon"))}},
		{name: "nearest", declared: []Service{declared(1,
			withAnnotations(AnnotationAffinity, "nearest"))}, want: "east>north>west 1 3 2"},
		{name: "the client's cluster decides", declared: []Service{declared(1), declared(2, weights)}},
		{name: "or else the lowest ID", declared: []Service{declared(2, weights), declared(3)}, want: "east=90,west=10 1 2"},
		{name: "an annotation of a newer release", declared: []Service{declared(2,
			withAnnotations(AnnotationFailover, "west", "causeway.io/new", "x"))}, want: "west 2"},
		{name: "invalid", declared: []Service{declared(2,
			withAnnotations(AnnotationClusters, "east"))}, problem: "ignore one of the annotations in cluster west"},
		{name: "contradictory", declared: []Service{declared(2,
			withAnnotations(AnnotationClusters, "east=1", AnnotationFailover, "west"))}, want: "east=1 1", problem: "contradict"},
	} {
		view := inEast(c.declared...)
		view.Peers = map[string]uint8{"west": 2, "north": 3}
		view.Nearest = []string{"north", "west"}
		r := Resolve(view, nil)
		if len(r.Frontends) == 0 || (len(r.Problems) > 0) != (c.problem != "") ||
			!strings.Contains(fmt.Sprint(r.Problems), c.problem) {
			t.Errorf("%s: %d frontends and problems %v, want %q", c.name, len(r.Frontends), r.Problems, c.problem)
		}
		for _, f := range r.Frontends {
			if got := splitText(f); got != c.want || f.Affinity != AffinityNone {
				t.Errorf("%s: %s has split %q and affinity %s, want %q", c.name, f.FrontendKey, got, f.Affinity, c.want)
			}
		}
	}
}

func TestAnnotationOverridesTheClustersAlgorithm(t *testing.T) {
	for _, test := range []struct {
		byDefault  bool
		own, peers []string
		want       bool
	}{
		{byDefault: false, want: false},
		{byDefault: true, want: true},
		{byDefault: true, own: []string{AnnotationAlgorithm, "random"}, want: false},
		{byDefault: false, own: []string{AnnotationAlgorithm, "maglev"}, want: true},
		{byDefault: true, own: []string{AnnotationClusters, "east=1,west=1"}, want: true},
		{byDefault: true, own: []string{AnnotationClusters, "east=x"}, want: true},
		{byDefault: true, peers: []string{AnnotationAlgorithm, "random"}, want: true},
		{byDefault: false, peers: []string{AnnotationAlgorithm, "maglev"}, want: false},
	} {
		own := declared(1, withAnnotations(test.own...), func(s *Service) { s.Ports[0].NodePort = 30080 })
		view := inEast(own, declared(2, withAnnotations(test.peers...)))
		view.Maglev = test.byDefault

		frontends := Resolve(view, nil).Frontends
		if !slices.ContainsFunc(frontends, func(f Frontend) bool { return f.Outside }) {
			t.Fatalf("%+v: no external frontend", test)
		}
		for _, f := range frontends {
			if f.Maglev != (f.Outside && test.want) {
				t.Errorf("%+v: %s has Maglev %v", test, f.FrontendKey, f.Maglev)
			}
		}
	}
}

func TestSplitsAndMaglevAtExternalAddresses(t *testing.T) {
	for _, externalLocal := range []bool{false, true} {
		own := declared(1, withAnnotations(AnnotationClusters, "east=1,west=1", AnnotationAlgorithm,
			"maglev"), func(s *Service) {
			s.Ports[0].NodePort = 30080
			s.ExternalIPs = []netip.Addr{netip.MustParseAddr("192.0.2.7")}
			s.ExternalLocal = externalLocal
		})
		outside := 0
		for _, f := range Resolve(inEast(own, declared(2)), nil).Frontends {
			if f.Outside {
				outside++
			}
			if f.Maglev != f.Outside || (f.Split == nil) != (f.Outside && externalLocal) {
				t.Errorf("externalTrafficPolicy Local %v: %s has Maglev %v and split %v",
					externalLocal, f.FrontendKey, f.Maglev, f.Split)
			}
		}
		if outside != 2 {
			t.Errorf("%d external frontends, want the node port and the load balancer IP", outside)
		}
	}
	if _, err := ParseAnnotations(map[string]string{AnnotationAlgorithm: "ring"}); err == nil ||
		!strings.Contains(err.Error(), "random, maglev") {
		t.Errorf("an unknown algorithm: %v", err)
	}
}

func TestServiceImportIsSplitByItsExportedAnnotations(t *testing.T) {
	derived := func(id uint8, exported map[string]string) Service {
		return declared(id, func(s *Service) {
			s.Annotations = map[string]string{AnnotationImport: s.Name.Name}
			s.Name = DerivedName(s.Name)
			if exported != nil {
				s.Annotations[AnnotationExport] = EncodeExport(Export{
					Since: int64(id), Annotations: exported, Ports: []ExportPort{{"http", l4.TCP, 80, ""}},
				})
			}
		})
	}
	view := inEast(derived(1, nil), derived(2, map[string]string{AnnotationClusters: "west=3,north=1"}),
		derived(3, map[string]string{AnnotationFailover: "north"}))
	if got := splitText(Resolve(view, nil).Frontends[0]); got != "north=1,west=3 3 2" {
		t.Errorf("the split is %q, want the oldest export's", got)
	}
	view = inEast(derived(1, nil), derived(2, map[string]string{AnnotationAffinity: "remote"}))
	if f := Resolve(view, nil).Frontends[0]; f.Affinity != AffinityRemote {
		t.Errorf("the affinity is %s, want remote", f.Affinity)
	}
}

func TestUDPRouteFollowsASplit(t *testing.T) {
	target := func(cluster string, n byte, quarantined bool) Target {
		return Target{
			Address: netip.AddrFrom4([4]byte{10, 0, 0, n}), Number: 53, Cluster: cluster,
			Quarantined: quarantined,
		}
	}
	weights := &Split{Clusters: []SplitCluster{{"east", 1, 3}, {"west", 2, 1}}}
	order := &Split{Clusters: []SplitCluster{{"east", 1, 0}, {"west", 2, 0}}}
	for _, c := range []struct {
		split    *Split
		eastDown bool
		want     map[string]int
	}{
		{weights, false, map[string]int{"east": 192, "west": 64}},
		{weights, true, map[string]int{"west": 2}},
		{order, false, map[string]int{"east": 1}},
		{order, true, map[string]int{"west": 2}},
	} {
		share := Share{Weight: 1, Split: c.split, Targets: []Target{
			target("east", 1, c.eastDown), target("west", 2, false), target("west", 3, false),
			target("north", 4, false),
		}}
		got := map[string]int{}
		for _, x := range WeightedTargets(PortKey{Protocol: l4.UDP}, []Share{share}) {
			if !x.Quarantined {
				got[x.Cluster] += int(x.Copies)
			}
		}
		if !maps.Equal(got, c.want) {
			t.Errorf("%s, east down %v: slots %v, want %v", c.split, c.eastDown, got, c.want)
		}
	}
}

func TestSplitOfTiersFollowsTheCounts(t *testing.T) {
	for _, c := range []struct {
		east, north, west int
		syncing           bool
		want              string
	}{
		{1, 1, 3, false, "[{north 3 2500} {west 2 7500}]"},
		{1, 0, 3, false, "[{west 2 0} {east 1 0}]"},
		{1, 0, 0, false, "[{east 1 0}]"},
		{1, 0, 0, true, "[{north 3 0} {west 2 0} {east 1 0}]"},
		{0, 0, 0, false, "[{north 3 0} {west 2 0} {east 1 0}]"},
	} {
		view := inEast(declared(1), declared(2), declared(3))
		view.Syncing = c.syncing
		view.Counts = map[PortKey][]Candidate{{}: {
			{Cluster: "east", Ready: c.east}, {Cluster: "north", Ready: c.north}, {Cluster: "west", Ready: c.west},
		}}
		var o l4Options
		o.prefer(view, &L7Options{Tiers: [][]string{{"west", "north"}, {"east"}}})
		if got := fmt.Sprint(view.splitOf(&o, PortKey{}).Clusters); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
