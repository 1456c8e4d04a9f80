package overview

import (
	"errors"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
)

func nodes(of map[string]string) (m api.Members) {
	for name, state := range of {
		cluster, node, _ := strings.Cut(name, "/")
		m.Nodes = append(m.Nodes, api.NodeLiveness{
			Cluster: cluster, Node: node, State: identity.LivenessState(state)})
	}
	return m
}

func TestMeshOfOneView(t *testing.T) {
	east := &api.Status{
		Cluster: "east", Version: "2", Problems: []string{"something"},
		Encryption: api.EncryptionSummary{Mode: identity.EncryptAll},
		Stores: []api.Store{
			{Cluster: "east", Local: true, Members: 3, MembersAway: 1}, {Cluster: "west", Members: 5},
		},
		Gossip: nodes(map[string]string{"east/1": "alive", "east/2": "dead", "west/1": "alive"}),
		Peers: []api.Peer{{Name: "west", State: "connected", Version: "1",
			Out: api.Path{OK: true, Known: true, RTT: 1, Loss: 5, MTU: 1390},
			In:  api.Path{OK: true, Known: true, RTT: 2}}},
	}
	got := Of([]View{{From: "east", Status: east}, {From: "north", Err: errors.New("no answer")}})
	want := []Cluster{
		{Name: "east", Nodes: 2, Alive: 1, Members: 3, Answering: 2, Version: "2", Encrypted: "all", Links: map[string]Link{"west": {OK: true, RTT: 1, Loss: 5, MTU: 1390}}},
		{Name: "west", Nodes: 1, Alive: 1, Version: "1", Links: map[string]Link{"east": {OK: true, RTT: 2}}},
	}
	if !reflect.DeepEqual(got.Clusters, want) {
		t.Errorf("got  %+v\nwant %+v", got.Clusters, want)
	}
	if !reflect.DeepEqual(got.Problems, []string{"north: no answer", "east: something"}) {
		t.Errorf("problems: %q", got.Problems)
	}
	// West's own report takes precedence over east's.
	west := &api.Status{Cluster: "west", Version: "3",
		Gossip: nodes(map[string]string{"west/1": "alive", "west/2": "alive"}),
		Peers:  []api.Peer{{Name: "east", State: "not connected", Out: api.Path{OK: true, Known: true, RTT: 3}}}}
	got = Of([]View{{Status: east}, {Status: west}})
	if w := got.Clusters[1]; w.Nodes != 2 || w.Version != "3" || w.Links["east"] != (Link{RTT: 3}) {
		t.Errorf("west, which was asked too: %+v", w)
	}
}

func declared(cluster, port string, global bool) lb.Service {
	return lb.Service{
		Cluster: cluster, Global: global, Shared: global,
		Ports: []lb.ServicePort{{Name: port, Protocol: l4.TCP, Port: 80}},
	}
}

func backend(cluster, address, port string, quarantined bool) (b api.Backend) {
	b.Cluster = cluster
	b.Address = netip.MustParseAddr(address)
	b.Port.Port = port
	b.Quarantined = quarantined
	return b
}

func TestServices(t *testing.T) {
	for name, c := range map[string]struct {
		service api.Service
		want    map[string]Backends
		problem string
	}{
		"served": {api.Service{
			Declared: []lb.Service{declared("east", "http", true), declared("west", "http", true)},
			Backends: []api.Backend{
				backend("east", "10.1.0.1", "http", false), backend("east", "10.1.0.1", "grpc", false),
				backend("east", "fd00::1", "http", false),
				backend("west", "10.2.0.1", "http", false), backend("west", "10.2.0.2", "http", true),
			},
		}, map[string]Backends{"east": {1, 1}, "west": {1, 2}}, ""},
		"a port named differently": {api.Service{
			Declared: []lb.Service{declared("east", "80-8080", true), declared("west", "", true)},
			Backends: []api.Backend{backend("east", "10.1.0.1", "http", false)},
		}, map[string]Backends{"east": {1, 1}, "west": {}},
			`port 80 is named "80-8080" in east and has no name in west`},
		"only one is global": {api.Service{
			Declared: []lb.Service{declared("east", "http", true), declared("west", "", false)},
			Backends: []api.Backend{backend("east", "10.1.0.1", "http", false)},
		}, map[string]Backends{"east": {1, 1}, "west": {}}, ""},
		"no backends": {api.Service{Declared: []lb.Service{declared("east", "http", true), declared("west", "http", true)}},
			map[string]Backends{"east": {}, "west": {}}, "no backend is ready in east and west"},
	} {
		got := Of([]View{{Status: &api.Status{Cluster: "east"}, Summary: Summarize([]api.Service{c.service}, "").Global}}).Services
		if len(got) != 1 || !reflect.DeepEqual(got[0].Clusters, c.want) ||
			!strings.HasPrefix(got[0].Problem, c.problem) || (c.problem == "") != (got[0].Problem == "") {
			t.Errorf("%s: got %+v, want %v and %q", name, got, c.want, c.problem)
		}
	}
	own := api.Service{Declared: []lb.Service{declared("east", "http", false)}}
	if got := Of([]View{{Status: &api.Status{Cluster: "east"}, Summary: Summarize([]api.Service{own}, "").Global}}).Services; len(got) != 0 {
		t.Errorf("a cluster's own service is none of the mesh's: %+v", got)
	}
}

func TestWalk(t *testing.T) {
	s := api.Service{
		Declared: []lb.Service{declared("east", "http", true), declared("west", "http", true)},
		Backends: []api.Backend{backend("east", "10.1.0.1", "http", false)},
	}
	broken := func(s api.Service, tries ...api.Try) string {
		for _, step := range Walk(&s, tries) {
			if !step.OK {
				return step.What + ": " + step.Detail
			}
		}
		return ""
	}
	if got := broken(s, api.Try{Cluster: "east", Address: "10.1.0.1:80"}); got != "" {
		t.Errorf("a service that is well: %s", got)
	}
	refused := api.Try{Cluster: "east", Address: "10.1.0.1:80", Error: "connection refused"}
	if got := broken(s, refused); !strings.HasPrefix(got, "connection: 10.1.0.1:80 in east: connection refused") {
		t.Errorf("a wrong targetPort: %s", got)
	}
	own := s
	own.Declared = []lb.Service{declared("east", "http", true), declared("west", "http", false)}
	if got := broken(own); !strings.HasPrefix(got, "global: in east, but not in west") {
		t.Errorf("global in one cluster: %s", got)
	}
	s.Backends = nil
	if got := broken(s); !strings.HasPrefix(got, "backends: ") ||
		!strings.Contains(got, "no backend is ready in east and west") {
		t.Errorf("no backends: %s", got)
	}
}

func TestUnreachableClusterHasNoLiveNodes(t *testing.T) {
	east := &api.Status{Cluster: "east", Gossip: nodes(map[string]string{"east/1": "alive", "west/1": "alive"})}
	east.Gossip.Clusters = []identity.Reach{{Cluster: "west", State: identity.Unreachable}}
	if got := Of([]View{{Status: east}}).Clusters; got[0].Alive != 1 || got[1].Alive != 0 || got[1].Nodes != 1 {
		t.Errorf("got %+v", got)
	}
}

func TestTargetPortIsSuggestedOnlyAfterARefusal(t *testing.T) {
	for _, test := range []struct {
		try  api.Try
		want string
	}{
		{api.Try{Error: "connect: connection refused", Code: api.CodeRefused}, "targetPort"},
		{api.Try{Error: "i/o timeout", Cause: "cannot reach west/node2"}, "i/o timeout; cannot reach west/node2"},
		{api.Try{Error: "i/o timeout"}, "i/o timeout"},
	} {
		steps := Walk(&api.Service{}, []api.Try{test.try})
		if got := steps[len(steps)-1].Detail; !strings.HasSuffix(got, test.want) {
			t.Errorf("got %q, want %q", got, test.want)
		}
	}
}
