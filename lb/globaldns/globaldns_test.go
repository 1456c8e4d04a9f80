package globaldns

import (
	"fmt"
	"maps"
	"math"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/scope"
	"causeway/lb"
)

const (
	zone = "global.example.com"
	shop = "shop." + zone
)

func endpoint(addresses ...string) Endpoint {
	e := Endpoint{Port: 443}
	for _, a := range addresses {
		e.Addresses = append(e.Addresses, netip.MustParseAddr(a))
	}
	return e
}

func document(cluster, namespace, name string, e Endpoint, hosts ...Host) *Document {
	id := ID{Namespace: namespace, Kind: "HTTPRoute", Name: name}
	return &Document{Cluster: cluster, ID: id, Endpoint: e, Hosts: hosts}
}

func splitOf(t *testing.T, annotation, value string) Split {
	t.Helper()
	s, err := ParseSplit(map[string]string{annotation: value, "causeway.io/of-a-later-release": "x"})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// shares returns the percentage of evenly spaced draws that each cluster gets.
func shares(r *Record, ipv6 bool, h Health) string {
	counts := map[string]int{}
	for i := range uint64(100) {
		counts[r.Answer(ipv6, h, math.MaxUint64/200*(2*i+1)).Cluster]++
	}
	var parts []string
	for _, cluster := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%s=%d", cluster, counts[cluster]))
	}
	return strings.Join(parts, " ")
}

// situation returns a record and its health, given each cluster's faults.
func situation(split Split, east, west, north string) (*Record, Health) {
	r := &Record{Split: split}
	h := Health{Clusters: map[string]ClusterState{}, Failing: map[string]bool{}}
	for i, c := range [][2]string{{"east", east}, {"west", west}, {"north", north}} {
		has := func(fault string) bool { return slices.Contains(strings.Fields(c[1]), fault) }
		offer := Candidate{Cluster: c[0], Endpoint: endpoint(fmt.Sprint("192.0.2.", i+1)), Ready: Local}
		for _, ready := range []Readiness{Remote, Partial, NotReady} {
			if has(string(ready)) {
				offer.Ready = ready
			}
		}
		r.Candidates = append(r.Candidates, offer)
		h.Clusters[c[0]] = ClusterState{Alive: !has("dead"), Drained: has("drained")}
		h.Failing[offer.Targets()[0]] = has("probe")
	}
	return r, h
}

func TestAnswersFollowStateAndSplit(t *testing.T) {
	weights := splitOf(t, lb.AnnotationClusters, "east=90,west=10,unknown=50")
	order := splitOf(t, lb.AnnotationFailover, "unknown,west,east")
	for _, tc := range []struct {
		split                   Split
		east, west, north, want string
	}{
		{Split{}, "", "", "dead", "east=50 west=50"},
		{weights, "", "", "", "east=90 west=10"},
		{weights, "dead", "", "", "west=100"},
		{weights, "drained", "", "", "west=100"},
		{weights, "probe", "", "", "west=100"},
		{weights, "remote", "", "", "west=100"},
		{weights, "none", "dead", "", "north=100"},
		{splitOf(t, lb.AnnotationClusters, "east=1,west=0"), "", "", "", "east=100"},
		{splitOf(t, lb.AnnotationClusters, "east=1,west=0"), "dead", "", "", "north=50 west=50"},
		{order, "", "", "", "west=100"},
		{order, "", "none", "", "east=100"},
		{order, "drained", "dead", "", "north=100"},
		// A cluster that forwards to a drained one can serve; one without backends cannot.
		{weights, "drained", "remote", "dead", "west=100"},
		{weights, "drained", "none", "partial", "east=100"},
		{weights, "partial drained", "partial", "none", "west=100"},
		// A fault that all clusters have decides nothing.
		{weights, "probe none", "probe", "probe dead", "west=100"},
		{weights, "dead", "dead", "dead", "east=90 west=10"},
		{order, "none drained probe", "dead", "dead", "east=100"},
	} {
		r, h := situation(tc.split, tc.east, tc.west, tc.north)
		if got := shares(r, false, h); got != tc.want {
			t.Errorf("split %q with east %q, west %q and north %q: got %s, want %s",
				tc.split, tc.east, tc.west, tc.north, got, tc.want)
		}
	}
}

func TestNoStateGivesAnEmptyAnswer(t *testing.T) {
	faults := []string{"", "dead", "drained", "probe", "remote", "partial", "none", "dead drained probe none"}
	for _, split := range []Split{{}, splitOf(t, lb.AnnotationClusters, "west=0,unknown=1"), {Failover: []string{"north"}}} {
		for i := range len(faults) * len(faults) * len(faults) {
			n := len(faults)
			r, h := situation(split, faults[i%n], faults[i/n%n], faults[i/n/n])
			for _, draw := range []uint64{0, math.MaxUint64} {
				if len(r.Answer(false, h, draw).Addresses) == 0 {
					t.Fatalf("no address for %+v with %+v", r, h)
				}
			}
		}
	}
}

func TestAnswersByFamily(t *testing.T) {
	h := Health{Clusters: map[string]ClusterState{"east": {Alive: true}, "west": {Alive: true}}}
	v4 := endpoint("192.0.2.1")
	v6 := endpoint("2001:db8::1")
	both := endpoint("192.0.2.2", "2001:db8::2")
	for _, tc := range []struct {
		east, west Endpoint
		a, aaaa    string
	}{
		{both, both, "east=100", "east=100"},
		{v4, both, "east=100", "=100"}, // or else clients with IPv6 would go to the standby
		{v6, both, "west=100", "east=100"},
		{Endpoint{Hostname: "lb.example.net"}, both, "east=100", "east=100"},
	} {
		r := &Record{
			Split:      Split{Failover: []string{"east", "west"}},
			Candidates: []Candidate{{Cluster: "east", Endpoint: tc.east}, {Cluster: "west", Endpoint: tc.west}},
		}
		if a, aaaa := shares(r, false, h), shares(r, true, h); a != tc.a || aaaa != tc.aaaa {
			t.Errorf("with east at %v: A is %s and AAAA %s, want %s and %s", tc.east, a, aaaa, tc.a, tc.aaaa)
		}
	}

	mixed := &Record{Split: splitOf(t, lb.AnnotationClusters, "east=90,west=10"), Candidates: []Candidate{
		{Cluster: "east", Endpoint: v4}, {Cluster: "west", Hostname: "lb.example.net"},
	}}
	if got, want := shares(mixed, true, h)+", "+shares(mixed, false, h), "=100, east=90 west=10"; got != want {
		t.Errorf("with IPv4 addresses and a CNAME, AAAA and A are %s, want %s", got, want)
	}

	// A node without IPv6 fails all such probes, which says nothing about the address.
	r := &Record{Candidates: []Candidate{{Cluster: "east", Endpoint: endpoint("192.0.2.1", "192.0.2.2", "2001:db8::1")}}}
	h.Failing = map[string]bool{"192.0.2.1:443": true, "[2001:db8::1]:443": true}
	got := fmt.Sprint(r.Answer(false, h, 0).Addresses, r.Answer(true, h, 0).Addresses)
	if want := "[192.0.2.2] [2001:db8::1]"; got != want {
		t.Errorf("with failing probes, the addresses are %s, want %s", got, want)
	}
}

func testView(t *testing.T) View {
	t.Helper()
	imported, err := scope.Only("partner")
	if err != nil {
		t.Fatal(err)
	}
	return View{Self: "east", Zones: []string{zone}, Imports: map[string]scope.Namespaces{"west": {}, "north": imported}}
}

func TestPeersOnlyJoinDeclaredNames(t *testing.T) {
	offer := func(cluster, namespace, name string) *Document {
		return document(cluster, namespace, "r", endpoint("192.0.2.1"), Host{Name: name})
	}
	hosted := offer("west", "web", zone)
	hosted.Endpoint = Endpoint{Hostname: "lb.example.net"}
	for _, tc := range []struct {
		what, name string
		documents  []*Document
		want       string
	}{
		{"both declare it", shop, []*Document{offer("west", "web", shop), offer("east", "web", shop)}, "east west"},
		{"only a peer declares it", shop, []*Document{offer("west", "web", shop)}, "not served"},
		{"another tenant", shop, []*Document{offer("east", "web", shop), offer("west", "other", shop)}, "east"},
		{"not a peer", shop, []*Document{offer("east", "web", shop), offer("south", "web", shop)}, "east"},
		{"not imported", shop, []*Document{offer("east", "web", shop), offer("north", "web", shop)}, "east"},
		{"from its imported namespace", shop, []*Document{offer("east", "web", shop), offer("north", "partner", shop)}, "east"},
		{"imported", shop, []*Document{offer("east", "partner", shop), offer("north", "partner", shop)}, "east north"},
		{"another zone", "x" + zone, []*Document{offer("east", "web", "x"+zone)}, "not served"},
		{"a server's name", "west.ns." + zone, []*Document{offer("east", "web", "west.ns."+zone)}, "not served"},
		{"a CNAME at the apex", zone, []*Document{offer("east", "web", zone), hosted}, "east"},
	} {
		r := Resolve(testView(t), tc.name, tc.documents)
		got := "not served"
		if r.Record != nil {
			var clusters []string
			for _, c := range r.Record.Candidates {
				clusters = append(clusters, c.Cluster)
			}
			got = strings.Join(clusters, " ")
		}
		if got != tc.want || (r.Record == nil) != (r.Ignored != "") {
			t.Errorf("%s: got %s (%s), want %s", tc.what, got, r.Ignored, tc.want)
		}
	}
}

func TestResolveMergesLocalObjects(t *testing.T) {
	own := Split{Failover: []string{"east"}}
	documents := []*Document{
		document("west", "web", "oldest", endpoint("192.0.2.9"), Host{Name: shop, Split: Split{Failover: []string{"west"}}}),
		document("east", "web", "z", endpoint("192.0.2.1"), Host{Name: shop, Ready: Local}),
		document("east", "api", "a", endpoint("192.0.2.1"), Host{Name: shop, Ready: NotReady, Split: own}),
		document("east", "intruder", "a", endpoint("192.0.2.66"), Host{Name: shop, Ready: Local}),
		document("north", "intruder", "a", endpoint("192.0.2.67"), Host{Name: shop, Ready: Local}),
	}
	for i, d := range documents {
		d.Created = time.Unix(int64(i), 0)
	}
	v := testView(t)
	v.Imports["north"] = scope.Namespaces{}
	r := Resolve(v, shop, documents)
	want := &Record{Name: shop, Split: own, Candidates: []Candidate{
		{Cluster: "east", Object: documents[1].ID, Endpoint: endpoint("192.0.2.1"), Ready: Partial},
		{Cluster: "west", Object: documents[0].ID, Endpoint: endpoint("192.0.2.9")},
	}}
	if !reflect.DeepEqual(r.Record, want) || !strings.Contains(r.Conflict, "intruder/a") {
		t.Errorf("got %+v with the conflict %q, want %+v", r.Record, r.Conflict, want)
	}
}

func TestResolveWarnsAboutSplits(t *testing.T) {
	weights := func(value string) Split { return splitOf(t, lb.AnnotationClusters, value) }
	order := func(value string) Split { return splitOf(t, lb.AnnotationFailover, value) }
	for _, tc := range []struct {
		east, west Split
		want       string
	}{
		{Split{}, Split{}, ""},
		{weights("east=9,west=1"), weights("west=1,east=9"), ""},
		{order("gone,west"), order("gone,west"), ""},
		{weights("east=9"), weights("east=1"), "east=9 in east but east=1 in west"},
		{order("east,west"), order("west,east"), "east>west in east but west>east in west"},
		{Split{}, order("west"), "unset in east but west in west"},
		{weights("eats=1"), weights("eats=1"), "eats=1 names no cluster"},
		{order("eats"), order("eats"), "eats names no cluster"},
	} {
		got := strings.Join(Resolve(testView(t), shop, []*Document{
			document("east", "web", "a", endpoint("192.0.2.1"), Host{Name: shop, Split: tc.east}),
			document("west", "web", "a", endpoint("192.0.2.2"), Host{Name: shop, Split: tc.west}),
			// An offer that is rejected does not count.
			document("west", "intruder", "a", endpoint("192.0.2.2"), Host{Name: shop, Split: order("north")}),
		}).Warnings, "; ")
		if !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("splits %q and %q: got the warnings %q, want %q", tc.east, tc.west, got, tc.want)
		}
	}
}

func TestNameServersAreTrustedPeers(t *testing.T) {
	server := func(cluster string, e Endpoint) *Document {
		return &Document{Cluster: cluster, ID: NameServerID, Endpoint: e, Hosts: []Host{{Name: zone}}}
	}
	documents := []*Document{
		server("west", Endpoint{Hostname: "lb.example.net"}), server("east", endpoint("192.0.2.1")),
		server("north", endpoint("192.0.2.3")), server("south", endpoint("192.0.2.4")),
	}
	for peers, want := range map[string]string{
		"": "east.ns." + zone + " lb.example.net", "north south": "east.ns." + zone + " north.ns." + zone,
	} {
		v := testView(t)
		v.Zones = []string{zone, "other.example"}
		v.NameServerPeers = strings.Fields(peers)
		zones := ResolveZones(v, documents)
		var names []string
		for _, s := range slices.Concat(zones[0].Servers, zones[1].Servers) {
			names = append(names, s.Name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("with nameServerPeers %q, the servers are %s, want %s", peers, got, want)
		}
	}
}

func TestDecodeDocument(t *testing.T) {
	valid := document("west", "web", "r", endpoint("192.0.2.1"),
		Host{Name: "*." + zone, Ready: Local, Split: splitOf(t, lb.AnnotationClusters, "east=90")})
	if got, err := DecodeDocument("west", valid.Key(), valid.Encode()); err != nil || !reflect.DeepEqual(got, valid) {
		t.Fatalf("got %+v, %v; want %+v", got, err, valid)
	}
	if _, err := DecodeDocument("east", valid.Key(), valid.Encode()); err == nil {
		t.Error("a cluster can publish another's document")
	}
	for _, change := range [][2]string{
		{`"web"`, `"other"`}, {`"west"`, `"east"`}, {"192.0.2.1", "127.0.0.1"}, {"192.0.2.1", "169.254.0.1"},
		{"*.", "a.*."}, {"*.", "Shop."}, {"*.", "."}, {"*.", strings.Repeat("a.", 130)}, {":90", ":-1"},
		{`"port"`, `"hostname":"a b","port"`}, {`"weights"`, `"failover":["east"],"weights"`},
	} {
		value := strings.Replace(string(valid.Encode()), change[0], change[1], 1)
		if _, err := DecodeDocument("west", valid.Key(), []byte(value)); err == nil {
			t.Errorf("%s is accepted", value)
		}
	}
}

func TestDocumentWithoutNodes(t *testing.T) {
	d := document("west", "web", "r", endpoint("192.0.2.1", "192.0.2.2"),
		Host{Ready: Local, Nodes: [][]string{{"a", "c"}}}, Host{Ready: Local, Nodes: [][]string{{"a"}, {"c"}}},
		Host{Ready: Local, Nodes: [][]string{{"a"}}, Unlisted: true}, Host{Ready: Local})
	d.NodeAt = map[netip.Addr]string{d.Addresses[0]: "a", d.Addresses[1]: "b"}
	for nodes, want := range map[string]string{
		"z":   "[192.0.2.1 192.0.2.2] local local local local",
		"a":   "[192.0.2.2] local partial partial local",
		"a c": "[192.0.2.2] none none partial local",
		"a b": "[192.0.2.1 192.0.2.2] none none none none",
	} {
		down := map[string]bool{}
		for node := range strings.FieldsSeq(nodes) {
			down[node] = true
		}
		rest := d.Without(down)
		got := fmt.Sprint(rest.Addresses)
		for _, h := range rest.Hosts {
			got += " " + string(h.Ready)
		}
		if got != want {
			t.Errorf("without %s: got %s, want %s", nodes, got, want)
		}
	}
}
