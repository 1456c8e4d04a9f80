package e2e

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

const allowNodes = "--allow-node-address-change"

// setPath runs the command in a cluster, and returns its output.
func (m *mesh) setPath(cluster, peer string, args ...string) (said string, code int) {
	m.Helper()
	began := time.Now()
	said, code = run(m.T, m.bed, cluster+"/node1", append([]string{"clustermesh", "peers", "set-path", "-v", peer}, args...)...)
	m.Logf("set-path %v in %s took %s:\n%s", args, cluster, time.Since(began).Round(time.Millisecond), said)
	return said, code
}

func (m *mesh) mustSetPath(cluster, peer string, args ...string) {
	m.Helper()
	if _, code := m.setPath(cluster, peer, args...); code != 0 {
		m.Fatalf("set-path %v exits with %d", args, code)
	}
}

// waitPath waits until east and west show a path, such as transit/tcp, and WireGuard
// sends on it.
func (m *mesh) waitPath(path string) {
	m.Helper()
	for cluster, peer := range map[string]string{"east": "west", "west": "east"} {
		m.eventually(cluster+" is on the path "+path, func() string {
			p := m.peerOf(cluster, peer)
			at := m.tunnelTo(cluster+"/node1", peer+"/node1")
			row := m.nodeRow(cluster+"/node1", peer+"/node1")
			// The endpoint of the public path may roam, because both clusters also share a network.
			endpoint, _ := netip.ParseAddrPort(at.Endpoint)
			if p.PathText() != path || p.State != "connected" || cmp.Or(row.Path, identity.PathDirect) != p.Path ||
				at.Mode != identity.TunnelWireGuard || (row.Path == "" && endpoint.Addr() != row.Address) ||
				endpoint.Addr().IsLoopback() != (row.Path == identity.PathTransit) {
				return fmt.Sprintf("%s, %s %q, with a %s tunnel to %s", p.PathText(), p.State, p.Why, at.Mode, at.Endpoint)
			}
			return ""
		})
	}
}

// keepBoth holds a busy connection in each direction. The returned function fails the
// test if one has ended, or has stalled for too long.
func (m *mesh) keepBoth(stall time.Duration, east, west *testbed.PodStatus) (end func()) {
	m.Helper()
	ends := []func() (int, error){
		m.keepConnectionThrough(stall, "east", east.Name, m.peerOf("east", "west").Aliases.Local(west.Address)),
		m.keepConnectionThrough(stall, "west", west.Name, m.peerOf("west", "east").Aliases.Local(east.Address)),
	}
	return func() {
		for _, end := range ends {
			if requests, err := end(); err != nil || requests == 0 {
				m.Errorf("after %d requests on one connection: %v", requests, err)
			}
		}
	}
}

// The CA holders change the transport. The clusters have the same node IPs.
func TestSetTransitTransport(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	parallel(t)
	m := behindNAT(t, westDialsEast(testbed.Options{NodeCredentials: true}))
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	m.mustJoin("east", "west")
	defer m.keepBoth(mayBeLost, east, west)()

	m.mustSetPath("west", "east", "transit-tcp")
	m.waitPath("transit/tcp")
	m.mustSetPath("east", "west", "transit-udp")
	m.waitPath("transit/udp")
	m.mustSetPath("east", "west", "transit")
	if err := m.bed.BlockUDP(t.Context(), "west", true); err != nil {
		t.Fatal(err)
	}
	m.waitPath("transit/tcp")
	for path, problem := range map[string]string{"transit-udp": "over UDP", "direct": "have a node at"} {
		said, code := m.setPath("west", "east", path, allowNodes)
		m.wantPrinted(said, "remains transit in both clusters", problem)
		if code != 1 {
			t.Errorf("set-path %s exits with %d", path, code)
		}
	}
	m.waitPath("transit/tcp")
}

// Two clusters that could use any path move between them, and return to the old one
// when the new one drops packets or the initiator dies.
func TestSetPath(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Tools(t, "nft", "haproxy")
	parallel(t)
	m := sameRanges(t, testbed.Options{
		SharedNetwork: []string{"east", "west"},
		NATOf:         map[string]testbed.NAT{"east": testbed.NATLoadBalancer, "west": testbed.NATOneToOne},
	})
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	m.mustJoin("east", "west", "path: direct")
	before := m.peerOf("west", "east")
	seen := m.wiretap("HTTP/1.1 200")
	defer m.keepBoth(mayTake, east, west)()

	if said, code := m.setPath("west", "east", "transit"); code != 1 || !strings.Contains(said, allowNodes) {
		t.Errorf("without %s, set-path exits with %d", allowNodes, code)
	}
	for _, c := range []struct{ cluster, peer, path, shown string }{
		{"west", "east", "transit", "transit/udp"}, {"east", "west", "public", "public"},
		{"east", "west", "auto", "direct"}, {"west", "east", "transit-tcp", "transit/tcp"},
	} {
		// TCP's backoff adds up over changes in a row, so each gets its own connections too.
		end := m.keepBoth(mayBeLost, east, west)
		m.mustSetPath(c.cluster, c.peer, c.path, allowNodes)
		m.waitPath(c.shown)
		end()
	}

	wireGuard := testbed.Partition{A: "east", B: "west", Port: testbed.Port{Protocol: "UDP", Number: 51871}, Loss: 100}
	if err := m.bed.Partition(t.Context(), wireGuard); err != nil {
		t.Fatal(err)
	}
	said, code := m.setPath("west", "east", "direct", allowNodes)
	m.wantPrinted(said, "remains transit-tcp in both clusters", "WireGuard UDP")
	if code != 1 {
		t.Errorf("with WireGuard blocked, set-path exits with %d", code)
	}
	m.waitPath("transit/tcp")

	// The initiator's agent and etcd die in the trial. The agent returns without etcd.
	var command sync.WaitGroup
	command.Go(func() { m.setPath("west", "east", "direct", allowNodes) })
	m.eventually("the trial begins", func() string { return string(m.nodeRow("west/node1", "east/node1").Path) })
	agent := testbed.Victim{Kind: "agent", Cluster: "west", Node: "node1"}
	etcd := testbed.Victim{Kind: "kvstore", Cluster: "west"}
	m.kill(agent)
	m.kill(etcd)
	command.Wait()
	m.start(agent)
	m.eventually("both have returned without west's etcd", func() string {
		for on, to := range map[string]string{"east/node1": "west/node1", "west/node1": "east/node1"} {
			if path := m.nodeRow(on, to).Path; path != identity.PathTransit {
				return fmt.Sprintf("%s is on the path %q", on, path)
			}
		}
		return ""
	})
	m.allTalk(east, west)
	m.start(etcd)
	if err := m.bed.HealAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.waitPath("transit/tcp")
	m.eventually("the change is settled", func() string {
		return strings.Join(append(m.peerOf("east", "west").Warnings, m.peerOf("west", "east").Warnings...), "; ")
	})

	// Packets that are in flight must not pull WireGuard back to the old path.
	if err := m.bed.Delay(t.Context(), "east", "west", testbed.Distance{RTT: 150 * time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	m.mustSetPath("east", "west", "direct", allowNodes)
	m.waitPath("direct")

	m.talk(west, m.server("east", "node1", "late")) // the watch has followed each move
	if now := m.peerOf("west", "east"); !now.Since.Equal(before.Since) || !now.CertExpires.Equal(before.CertExpires) ||
		now.Aliases.String() != before.Aliases.String() {
		t.Errorf("the connection was %+v, and is %+v", before, now)
	}
	if s := seen(); s.marked+s.crossing > 0 || s.packets == 0 {
		t.Errorf("on the underlay: %s", s)
	}
}

func TestCommandsNameLaggingNodes(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Tools(t, "nft", "haproxy")
	m := sameRanges(t, testbed.Options{
		SharedNetwork: []string{"east", "west"},
		NATOf:         map[string]testbed.NAT{"east": testbed.NATLoadBalancer, "west": testbed.NATOneToOne},
		Nodes:         2,
	})
	east := m.server("east", "node2", "shop")
	west := m.server("west", "node1", "shop")
	m.mustJoin("east", "west", "path: direct")
	fails := func(cluster, command string, parts ...string) {
		t.Helper()
		out, code := run(t, m.bed, cluster+"/node1", strings.Fields("clustermesh "+command)...)
		t.Log(out)
		m.wantPrinted(out, parts...)
		if code != 1 {
			t.Errorf("%s exits with %d", command, code)
		}
	}
	const silent = "node2 (its agent does not respond)"
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node2"}
	m.kill(agent)
	fails("west", "peers set-path east transit "+allowNodes, "remains direct", "in cluster east", silent)
	m.talk(east, west)
	m.start(agent)
	m.waitHealthy("east", "west")
	m.mustSetPath("west", "east", "transit", allowNodes)

	wireGuard := testbed.Port{Protocol: "UDP", Number: 51871}
	m.inject(m.bed.Partition(t.Context(), testbed.Partition{A: "east/node2", B: "west", Port: wireGuard, Loss: 100}))
	fails("east", "peers set-path west direct "+allowNodes, "remains transit", "east/node2")
	m.waitPath("transit/udp")
	m.talk(east, west)

	m.command("east/node1", "clustermesh", "hub", "allow", "west")
	m.kill(agent)
	fails("east", "hub deny west", silent)
	m.start(agent)
	m.wantPrinted(m.command("east/node1", "clustermesh", "hub", "deny", "west"), "does not relay for west")
	m.wantPrinted(m.command("east/node1", "clustermesh", "peers", "set-scope", "west", "--export", "shop"),
		"export shop; import shop")
	m.wantPrinted(m.command("east/node1", "clustermesh", "peers", "set-scope", "west", "--export", "shop,db"),
		"widened export from shop to db, shop")

	// etcd deletes a node's entry after 15 minutes without contact.
	m.waitHealthy("east", "west")
	m.inject(m.bed.Partition(t.Context(), testbed.Partition{A: "east/node2", B: "east/kvstore", Loss: 100}))
	m.inject(m.store("east").Delete(t.Context(), identity.NodeKey("east", "node2")))
	fails("east", "disconnect west", "node2 (it is running, but is not registered")
	// The disconnect rotates the gossip keys, which removes node2 from gossip.
	fails("east", "disconnect west", "1 of 2 nodes")
	m.wantPrinted(m.command("east/node1", "clustermesh", "token", "create"), "keeps its earlier limits (export db, shop")
	m.wantPrinted(m.command("east/node1", "clustermesh", "peers", "forget", "west"), "introductions", "hub deny")
}
