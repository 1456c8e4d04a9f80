package transit

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"testing"
)

func TestChoose(t *testing.T) {
	var nodes []Candidate
	for i := range 20 {
		nodes = append(nodes, Candidate{Name: fmt.Sprint("node", i)})
	}
	named := func(name string) *Candidate {
		return &nodes[slices.IndexFunc(nodes, func(c Candidate) bool { return c.Name == name })]
	}
	first := Choose(nodes)
	slices.Reverse(nodes)
	if len(first) != 3 || !slices.Equal(first, Choose(nodes)) {
		t.Fatalf("chose %v, then %v", first, Choose(nodes))
	}
	named(first[0].Name).Down = true
	if got := Choose(nodes); len(got) != 4 || got[0].Name != first[0].Name || !slices.Equal(got[1:3], first[1:]) {
		t.Errorf("with one down: %v, want %v and a substitute", got, first)
	}
	for i := range nodes {
		nodes[i].Down = i > 1
	}
	if got := Choose(nodes); len(got) != MaxRelays || !slices.Contains(got, nodes[0]) ||
		!slices.Contains(got, nodes[1]) {
		t.Errorf("with two survivors: %v", got)
	}
	nodes[7].Preferred = true
	if got := Choose(nodes); !slices.Equal(got, nodes[7:8]) {
		t.Errorf("with a preferred node: %v", got)
	}
}

func TestEndpointsAreUniqueAndSurviveRestarts(t *testing.T) {
	dir := t.TempDir()
	self := Self{ForwardPort: DefaultForwardPort}
	before, err := NewClient(dir, self)
	if err != nil {
		t.Fatal(err)
	}
	// So many that about a dozen hashes collide.
	var nodes []Node
	owners := map[netip.AddrPort]Node{}
	for i := range 10_000 {
		node := Node{"west", fmt.Sprint("node", i)}
		at := before.Endpoint(node, 1)
		if other, taken := owners[at]; taken || !IsEndpoint(at) || at == before.Endpoint(node, 0) {
			t.Fatalf("%v got %s; owner: %v", node, at, other)
		}
		nodes = append(nodes, node)
		owners[at] = node
	}
	if err := before.Configure(&Config{Peers: []Peer{{Cluster: "west"}}}); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(ConfigFile(dir)); err != nil || info.Mode().Perm()&0o007 != 0 {
		t.Errorf("the configuration has keys: %v, %v", info, err)
	}
	after, err := NewClient(dir, self)
	if err != nil || !slices.Equal(after.PublicKey(), before.PublicKey()) {
		t.Fatalf("the key changed: %v", err)
	}
	after.Endpoint(nodes[0], 0)
	after.Release(func(n Node) bool { return n == nodes[0] || n == nodes[1] })
	if _, kept := after.endpoints.byNode[nodes[1]]; kept || len(after.endpoints.byNode) != len(nodes)-1 {
		t.Error("Release must free exactly the nodes that are gone and were not just asked for")
	}
	for _, node := range slices.Backward(nodes[2:]) {
		if at := after.Endpoint(node, 1); owners[at] != node {
			t.Fatalf("%v has %s after a restart, which was %v", node, at, owners[at])
		}
	}
}
