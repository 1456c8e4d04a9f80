package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
)

// behindNAT returns unconnected clusters with equal node, pod and Service addresses.
func behindNAT(t *testing.T, o testbed.Options) *mesh {
	t.Helper()
	testenv.Tools(t, "nft", "curl")
	if o.NAT != testbed.NATOneToOne {
		testenv.Tools(t, "haproxy")
	}
	o.SameNodeAddresses = true
	return sameRanges(t, o)
}

// askAgent calls the local API on CLUSTER/NODE.
func askAgent[T any](m *mesh, node string, call func(*api.Client) (T, error)) T {
	m.Helper()
	cluster, name, _ := strings.Cut(node, "/")
	client := m.bed.Client(cluster, name)
	defer client.Close()
	result, err := call(client)
	if err != nil {
		m.Fatalf("%s: %v", node, err)
	}
	return result
}

// nodeRow waits until a node knows another, and returns its row there.
func (m *mesh) nodeRow(on, of string) (row identity.Node) {
	m.Helper()
	m.eventually(on+" knows "+of, func() string {
		for _, n := range askAgent(m, on, func(c *api.Client) ([]api.Node, error) { return c.Nodes(m.Context()) }) {
			row = n.Node
			if row.NodeName().String() == of {
				return ""
			}
		}
		return "it does not"
	})
	return row
}

// tunnelTo returns the state of a node's tunnel to another.
func (m *mesh) tunnelTo(on, to string) api.EncryptionNode {
	m.Helper()
	for _, n := range askAgent(m, on, func(c *api.Client) (*api.Encryption, error) { return c.Encryption(m.Context()) }).Nodes {
		if n.Cluster+"/"+n.Node == to {
			return n
		}
	}
	m.Fatalf("%s has no tunnel to %s", on, to)
	return api.EncryptionNode{}
}

func (m *mesh) membersOn(node string) *api.Members {
	m.Helper()
	return askAgent(m, node, func(c *api.Client) (*api.Members, error) { return c.Members(m.Context()) })
}

// waitHealthy waits until the status of all nodes of the clusters is ok.
func (m *mesh) waitHealthy(clusters ...string) {
	m.Helper()
	for _, c := range clusters {
		for _, n := range m.nodesOf(c) {
			m.eventually("status of "+c+"/"+n, func() string {
				if out, code := run(m.T, m.bed, c+"/"+n, "clustermesh", "status"); code != 0 {
					return out
				}
				return ""
			})
		}
	}
}

// wantNodesApart checks that a peer's node and a local node with the same IP are
// told apart: by pods, and by servers that the nodes themselves call.
func (m *mesh) wantNodesApart(here, there *testbed.PodStatus) {
	m.Helper()
	theirs := m.nodeRow(here.Cluster+"/"+here.Node, there.Cluster+"/"+there.Node)
	ours := m.nodeRow(here.Cluster+"/"+here.Node, here.Cluster+"/"+there.Node)
	if theirs.RealAddress != ours.Address || theirs.Address == ours.Address {
		m.Fatalf("%s is %s for %s, and %s is %s", theirs.NodeName(), theirs.Address, theirs.RealAddress, ours.NodeName(), ours.Address)
	}
	at := netip.AddrPortFrom(m.peerOf(here.Cluster, there.Cluster).Aliases.Local(there.Address), 8080)
	served, err := fetch(m.bed.Internals().NodeNS(here.Cluster, here.Node), at.String())
	client, _ := netip.ParseAddrPort(served.Client)
	if want := m.nodeRow(there.Cluster+"/"+there.Node, here.Cluster+"/"+here.Node).Address; err != nil || client.Addr() != want {
		m.Errorf("from the host network to %s: %+v, %v; want the client %s", at, served, err, want)
	}
	for _, to := range []netip.Addr{theirs.Address, ours.Address} {
		if err := icmpFrom(m.Context(), m.bed, m.bed.Internals().PodNS(here.Cluster, here.Name), to); err != nil {
			m.Errorf("an ICMP echo from a pod to %s: %v", to, err)
		}
	}
	m.waitPrinted(here.Cluster+"/"+here.Node, fmt.Sprintf("%s (real: %s)", theirs.Address, ours.Address), "node", "list")
	m.waitPrinted(here.Cluster+"/"+here.Node, fmt.Sprintf("(real: %s)", ours.Address), "address", "list", theirs.Address.String())
}

// wantUndisturbed holds a connection from one pod to another across key
// rotations and agent restarts at both ends.
func (m *mesh) wantUndisturbed(from, to *testbed.PodStatus) {
	m.Helper()
	end := m.keepConnection(from.Cluster, from.Name, m.peerOf(from.Cluster, to.Cluster).Aliases.Local(to.Address))
	for _, pod := range []*testbed.PodStatus{from, to} {
		m.rotate(pod.Cluster + "/" + pod.Node)
		agent := testbed.Victim{Kind: "agent", Cluster: pod.Cluster, Node: pod.Node}
		m.kill(agent)
		m.start(agent)
	}
	if requests, err := end(); err != nil || requests == 0 {
		m.Errorf("after %d requests on one connection: %v", requests, err)
	}
}

// wantGossip checks that a new pod is reached while its cluster's etcd is down.
func (m *mesh) wantGossip(from *testbed.PodStatus, cluster string) {
	m.Helper()
	m.kill(testbed.Victim{Kind: "kvstore", Cluster: cluster})
	late := m.server(cluster, "node1", "late")
	m.waitPrinted(from.Cluster+"/"+from.Node, "default/late", "address", "list", late.Address.String())
	m.talk(from, late)
}

// Both clusters are behind 1:1 NAT, and neither has encryption enabled.
func TestOneToOneNAT(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	m := behindNAT(t, testbed.Options{NAT: testbed.NATOneToOne, Nodes: 2, Encryption: identity.EncryptOff})
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node2", "shop")
	said, _ := m.join("east", "west")
	m.wantPrinted(said, "connected with east")
	m.allTalk(east, west)
	m.wantNodesApart(east, west)

	c, err := clusterOf(mustState(t, m.bed), "west")
	if err != nil {
		t.Fatal(err)
	}
	if n, want := m.tunnelTo("east/node1", "west/node2"), c.PublicAddress("node2"); n.Mode != identity.TunnelWireGuard || !strings.HasPrefix(n.Endpoint, want.String()+":") {
		t.Errorf("the tunnel to west/node2 is %s at %s, want wireguard at %s", n.Mode, n.Endpoint, want)
	}
	if n := m.tunnelTo("east/node1", "east/node2"); n.Mode != identity.TunnelPlain {
		t.Errorf("the tunnel within east is %s", n.Mode)
	}
	m.waitHealthy("east", "west")
	if path := m.peerOf("east", "west").Out; path.Narrowed || path.MTU != 1390 {
		t.Errorf("the path is %+v, want an MTU of 1390", path)
	}
	m.wantUndisturbed(east, west)

	if err := m.bed.SetMTU(t.Context(), "east", "west", 1400); err != nil {
		t.Fatal(err)
	}
	m.eventually("the path MTU is found", func() string {
		if mtu := m.tunnelTo("east/node1", "west/node2").MTU; mtu > 1290 || mtu < 1270 {
			return fmt.Sprint("it is ", mtu)
		}
		return ""
	})
	m.wantGossip(east, "west")
}

// One mesh with all three paths. west has the node addresses of east, which
// north reaches directly.
func TestMixedPaths(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	clusters := []string{"east", "west", "north"}
	m := behindNAT(t, testbed.Options{
		Clusters: clusters, Nodes: 2, SharedNetwork: []string{"east", "north"},
		NATOf: map[string]testbed.NAT{"east": testbed.NATLoadBalancer, "west": testbed.NATOneToOne, "north": testbed.NATOneToOne},
	})
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node2", "shop")
	north := m.server("north", "node1", "shop")
	m.connect("east", "north")
	m.connect("east", "west")
	m.wantConnected("west", "north")
	for _, c := range []struct {
		a, b string
		path identity.Path
		mtu  int
	}{{"east", "north", "", 1390}, {"east", "west", identity.PathTransit, 1342}, {"north", "west", identity.PathPublic, 1390}} {
		for _, ends := range [][2]string{{c.a + "/node1", c.b + "/node2"}, {c.b + "/node1", c.a + "/node2"}} {
			row := m.nodeRow(ends[0], ends[1])
			if mtu := m.tunnelTo(ends[0], ends[1]).MTU; row.Path != c.path || row.AddressAliased != c.path.Indirect() || mtu != c.mtu {
				t.Errorf("%s has %s on path %q with MTU %d, want %q and %d", ends[0], ends[1], row.Path, mtu, c.path, c.mtu)
			}
		}
	}
	m.allTalk(east, west, north)
	m.wantNodesApart(east, west)
	m.waitHealthy(clusters...)
	m.wantUndisturbed(east, west)

	// Only one of the two nodes with this address dies.
	m.kill(testbed.Victim{Kind: "node", Cluster: "west", Node: "node2"})
	for _, on := range []string{"east/node1", "north/node1"} {
		m.eventually(on+" has quarantined west/node2 alone", func() string {
			var out []string
			for _, n := range m.membersOn(on).Nodes {
				if n.Quarantined {
					out = append(out, n.NodeName().String())
				}
			}
			if !slices.Equal(out, []string{"west/node2"}) {
				return fmt.Sprint(out)
			}
			return ""
		})
	}
	m.wantGossip(east, "west")
}

// wantNoVerdicts fails if any node has seen a state change of a node or cluster
// that is not listed.
func (m *mesh) wantNoVerdicts(since time.Time, but ...string) {
	m.Helper()
	for _, c := range []string{"east", "west"} {
		for _, n := range m.nodesOf(c) {
			for _, change := range m.membersOn(c + "/" + n).Transitions {
				if change.At.After(since) && change.From != string(identity.ReachUnknown) && !slices.Contains(but, change.Subject) {
					m.Errorf("%s/%s has seen %+v", c, n, change)
				}
			}
		}
	}
}

func TestLostTransitLink(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	testenv.Tools(t, "nft", "haproxy")
	parallel(t)
	m := newMeshOf(t, testbed.Options{
		Nodes: 3, SameNodeAddresses: true, SameRanges: true,
		NATOf: map[string]testbed.NAT{"east": testbed.NATLoadBalancer, "west": testbed.NATDialOut},
	})
	m.waitHealthy("east", "west")

	began := time.Now()
	if err := m.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "west", Loss: 100}); err != nil {
		t.Fatal(err)
	}
	for _, on := range []string{"east/node3", "west/node3"} {
		m.eventually(on+" reports the link", func() string {
			clusters := m.membersOn(on).Clusters
			if !slices.ContainsFunc(clusters, func(r identity.Reach) bool { return r.LinkDown && r.Quarantined }) {
				return fmt.Sprintf("%+v", clusters)
			}
			return ""
		})
	}
	promiseWithin(t, "failing over after a lost transit link", time.Since(began), 5*time.Second)
	m.waitPrinted("east/node3", "the transit link to it is down", "status", "--verbose")
	r, err := m.load(t.Context(), "east", 50, time.Second)
	m.wantAll(r, err, "east")

	if err := m.bed.HealAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.waitHealthy("east", "west")
	r, err = m.load(t.Context(), "east", 50, time.Second)
	m.wantAll(r, err, "east", "west")
	m.wantNoVerdicts(began, "east", "west")

	// One of the two nodes behind the load balancer, which has no UDP health check.
	began = time.Now()
	relay := testbed.Victim{Kind: "node", Cluster: "east", Node: "node2"}
	m.kill(relay)
	m.waitPrinted("west/node3", "node east/node2 is ", "status", "--verbose")
	promiseWithin(t, "noticing a dead transit node", time.Since(began), 2*time.Second)
	r, err = m.load(t.Context(), "west", 20, 5*time.Second) // longer than any verdict takes
	m.wantAll(r, err, "east", "west")
	m.start(relay)
	m.wantNoVerdicts(began, "east/node2")
}
