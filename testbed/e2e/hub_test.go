package e2e

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/tunnel/transit"

	"golang.org/x/sync/errgroup"
)

// hubCapture captures all interfaces of a hub's nodes, including loopback and
// WireGuard, and counts strings that must not appear.
type hubCapture struct {
	t      *testing.T
	taps   []*tap
	bytes  atomic.Int64
	hidden map[string]*atomic.Int64
}

func captureHub(t *testing.T, bed *testbed.Bed, cluster string, nodes []string, hidden ...string) *hubCapture {
	t.Helper()
	c := &hubCapture{t: t, hidden: map[string]*atomic.Int64{}}
	for _, text := range hidden {
		c.hidden[text] = new(atomic.Int64)
	}
	for _, node := range nodes {
		tap, err := newTap(bed.Internals().NodeNS(cluster, node), func(packet []byte) {
			c.bytes.Add(int64(len(packet)))
			for text, seen := range c.hidden {
				seen.Add(int64(bytes.Count(packet, []byte(text))))
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		c.taps = append(c.taps, tap)
	}
	return c
}

// stop ends the capture, which must have at least the given bytes, and returns how
// often it had each text.
func (c *hubCapture) stop(least int64) map[string]int64 {
	c.t.Helper()
	for _, tap := range c.taps {
		if missed, err := tap.stop(); err != nil || missed > 0 {
			c.t.Errorf("the capture missed %d packets: %v", missed, err)
		}
	}
	if c.bytes.Load() < least {
		c.t.Errorf("the capture has %d bytes, but at least %d were relayed", c.bytes.Load(), least)
	}
	seen := map[string]int64{}
	for text, n := range c.hidden {
		seen[text] = n.Load()
	}
	c.t.Logf("the hub received %d bytes, with %v", c.bytes.Load(), seen)
	return seen
}

func (m *mesh) waitHubState(node, peer, state string) {
	m.Helper()
	m.eventually(fmt.Sprintf("%s has the path to %s as %s", node, peer, state), func() string {
		if p := m.transitOn(node).Peer(peer); p.HubState != state {
			return fmt.Sprintf("%+v", p)
		}
		return ""
	})
}

// West and north only dial out, and east is their hub. All three have the same node,
// pod and Service addresses.
func TestConnectThroughAHub(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	parallel(t)
	m := behindNAT(t, westDialsEast(testbed.Options{Clusters: []string{"east", "west", "north"}, Nodes: 2}))
	for _, cluster := range []string{"west", "north"} {
		if said, code := m.join("east", cluster, "--introduce=false", "--path", "transit"); code != 0 {
			t.Fatalf("connect in %s exits with %d:\n%s", cluster, code, said)
		}
	}
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	north := m.server("north", "node2", "shop")
	secret := newMarker()
	visible := newMarker()
	capture := captureHub(t, m.bed, "east", []string{"node1", "node2"}, secret, visible, "CERTIFICATE REQUEST")

	token := strings.TrimSpace(m.command("north/node1", "sh", "-c", "clustermesh token create --via east 2>/dev/null"))
	connect := func(wantCode int, want string, flags ...string) {
		t.Helper()
		said, code := run(t, m.bed, "west/node1", append([]string{"clustermesh", "connect", token, "-v"}, flags...)...)
		if code != wantCode || !strings.Contains(said, want) {
			t.Fatalf("connect %v exits with %d, want %d and %q:\n%s", flags, code, wantCode, want, said)
		}
	}
	connect(1, "pass --via east")
	connect(1, "run in east: clustermesh hub allow west", "--via", "east")
	m.command("east/node1", "clustermesh", "hub", "allow", "west", "north")
	m.waitPrinted("east/node2", "north", "hub", "list")
	connect(0, "path: transit through the hub east", "--via", "east")
	m.allTalk(west, north)
	m.waitHealthy("east", "west", "north")
	m.waitPrinted("north/node2", "hub/east", "peers")
	if verdict := m.troubleshoot("west", "north"); verdict != "" {
		t.Error(verdict)
	}

	load := m.echo(west, north, secret)
	load.across("blocking north's UDP", func() {
		m.inject(m.bed.BlockUDP(t.Context(), "north", true))
		m.eventually("west sees that the far side uses TCP", func() string {
			if p := m.transitOn("west/node1").Peer("north"); p.Transport != transit.TCP {
				return fmt.Sprintf("%+v", p)
			}
			return ""
		})
	})
	sent := load.bytes.Load()
	// The hub's own pod shows that the capture would find plaintext.
	t.Run("control", func(t *testing.T) { (&mesh{T: t, bed: m.bed}).echo(west, east, visible) })
	if seen := capture.stop(sent); seen[secret]+seen["CERTIFICATE REQUEST"] > 0 || seen[visible] == 0 {
		t.Errorf("want only %s in the capture, got %v", visible, seen)
	}
	load.across("unblocking it", func() { m.inject(m.bed.BlockUDP(t.Context(), "north", false)) })
	load.across("a lower path MTU behind the hub", func() { m.inject(m.bed.SetMTU(t.Context(), "east", "north", 1400)) })

	for _, node := range []string{"node1", "node2"} {
		victim := testbed.Victim{Kind: "node", Cluster: "east", Node: node}
		what := "killing the hub's " + node
		promiseWithin(t, "the stall from "+what, load.across(what, func() { m.kill(victim) }), 2*time.Second)
		load.across("its return", func() {
			m.start(victim)
			m.waitHealthy("east", "west", "north")
		})
	}

	load.across("the hub's withdrawal and return", func() {
		m.command("east/node1", "clustermesh", "hub", "deny", "north")
		m.waitPrinted("west/node2", "the hub east does not relay for north", "status", "--verbose")
		m.command("east/node1", "clustermesh", "hub", "allow", "north")
		m.waitHubState("west/node2", "north", transit.HubUp)
	})
	load.across("a partition behind the hub", func() {
		m.inject(m.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "north", Loss: 100}))
		m.waitHubState("west/node2", "north", transit.HubPeerUnreachable)
		m.waitHubState("north/node2", "west", transit.HubUnreachable)
		m.inject(m.bed.Heal(t.Context(), "east", "north"))
		m.waitHubState("west/node2", "north", transit.HubUp)
	})
}

// The spokes connect with the hub with no flags, so that their introduction fails.
// Each link has an RTT of 250 ms, and north's has no UDP.
func TestDistantHubWithoutIsolation(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	parallel(t)
	clusters := []string{"east", "west", "north"}
	m := behindNAT(t, westDialsEast(testbed.Options{
		Clusters: clusters, Distance: testbed.Distance{RTT: 250 * time.Millisecond},
	}))
	m.inject(m.bed.BlockUDP(t.Context(), "north", true))
	m.mustJoin("east", "west")
	m.mustJoin("east", "north", "not connected with west", "token create --via east")
	m.command("east/node1", "clustermesh", "hub", "allow", "west", "north")
	connect := func(parts ...string) {
		t.Helper()
		token := strings.TrimSpace(m.command("north/node1", "sh", "-c", "clustermesh token create --via east 2>/dev/null"))
		said := m.command("west/node1", "clustermesh", "connect", token, "--via", "east", "-v")
		t.Logf("connect through the hub:\n%s", said)
		m.wantPrinted(said, parts...)
	}
	connect("connected with north", "the connection with east is not isolated")
	west := m.server("west", "node1", "shop")
	north := m.server("north", "node1", "shop")
	service := m.declare(shop, "north", "west")[0]
	m.shop = "http://" + service + "/"
	m.allTalk(west, north)
	m.waitServers(west, service, false, "north/shop", "west/shop")
	if verdict := m.troubleshoot("north", "west"); verdict != "" {
		t.Error(verdict)
	}

	load := m.echo(west, north, newMarker())
	for _, cluster := range clusters {
		agent := testbed.Victim{Kind: "agent", Cluster: cluster, Node: "node1"}
		what := "restarting the agent of " + cluster
		t.Logf("%s: stalled for %s", what, load.across(what, func() {
			m.kill(agent)
			m.start(agent)
			m.waitHubState("west/node1", "north", transit.HubUp)
		}))
	}
	etcd := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	load.across("losing the hub's etcd", func() {
		m.kill(etcd)
		m.talk(west, m.pod(testbed.PodSpec{
			Cluster: "north", Node: "node1", Name: "new", ReadyPort: 8080,
			Command: []string{"clustermesh", "testbed", "serve", "--name", "north/new"},
		}))
		m.start(etcd)
	})
	load.across("a hub that may see nothing", func() {
		for _, pair := range [][2]string{{"west", "east"}, {"north", "east"}, {"east", "west"}, {"east", "north"}} {
			m.eventually(pair[0]+" has a scope for "+pair[1], func() string {
				out, code := run(t, m.bed, pair[0]+"/node1",
					"clustermesh", "peers", "set-scope", pair[1], "--export", "none", "--import", "none")
				if code != 0 {
					return out // the hub's etcd has just restarted
				}
				return ""
			})
		}
		m.eventually("the hub has forgotten the pods", func() string {
			if out := m.command("east/node1", "clustermesh", "address", "list"); strings.Contains(out, "default/") {
				return out
			}
			return ""
		})
		m.allTalk(west, north)
	})

	// North is still alive in the hub's gossip, but west must not use it.
	load.across("the hub's withdrawal and return", func() {
		m.command("east/node1", "clustermesh", "hub", "deny", "north")
		began := time.Now()
		m.eventually("west has only its own backend", func() string {
			if backends := m.kernel("west", "node1"); len(backends) != 1 {
				return fmt.Sprint("it has ", backends)
			}
			return ""
		})
		t.Logf("west failed over after %s", time.Since(began))
		m.command("east/node1", "clustermesh", "hub", "allow", "north")
		m.waitServers(west, service, false, "north/shop", "west/shop")
	})
	load.stop()
	m.wantGossip(west, "north")
	m.start(testbed.Victim{Kind: "kvstore", Cluster: "north"})

	m.command("west/node1", "clustermesh", "disconnect", "north", "--force")
	m.waitPrinted("north/node1", "cluster west has disconnected this cluster or was rebuilt", "troubleshoot", "west")
	connect("connected with north")
	m.allTalk(west, north)
	m.wantPrinted(m.command("north/node1", "clustermesh", "disconnect", "west"), "the peer was notified")
}

// West and north pass the connectivity test through east: connected by the CLI, and
// then by Peerings.
func TestKubernetesHub(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "nft", "haproxy")
	parallel(t)
	// startConnectivity tests east and west, so north is the hub here.
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east", "west", "north"}, Nodes: 1, Bare: true,
		SameRanges: true, SameNodeAddresses: true, Network: testbed.NetworkCNI,
		NAT: testbed.NATDialOut, NATOf: map[string]testbed.NAT{"north": testbed.NATLoadBalancer},
	})
	var all errgroup.Group
	for _, args := range [][]string{
		{"east"}, {"west"}, {"north", "--transit", "loadbalancer", "--transit-service-port", "443", "--transit-hub"},
	} {
		all.Go(func() error {
			_, err := k.clustermesh(append([]string{"install", "--etcd-members", "1", "--context"}, args...)...)
			return err
		})
	}
	if err := all.Wait(); err != nil {
		t.Fatal(err)
	}
	address := k.provision("north")
	k.eventually("north's tokens have the address", func() string {
		if out, _ := k.clustermesh("token", "create", "--context", "north", "--ttl", "10s", "-o", "json"); !strings.Contains(out, address) {
			return "they do not"
		}
		return ""
	})
	for _, cluster := range []string{"east", "west"} {
		k.must("connect", "--context", cluster, "--to", "north", "--introduce=false", "--path", "transit")
	}

	// The clusters exchange CSRs when they connect, and the probes speak HTTP.
	capture := captureHub(t, k.bed, "north", []string{"node1"}, "CERTIFICATE REQUEST", "Host: probe")
	if out := k.must("connect", "--context", "east", "--to", "west", "--via", "north"); !strings.Contains(out, "through the hub north") {
		t.Errorf("connect does not name the hub:\n%s", out)
	}
	k.startConnectivity().want(0)
	for text, n := range capture.stop(256 << 10) {
		if n > 0 {
			t.Errorf("the hub saw %q %d times", text, n)
		}
	}
	k.must("disconnect", "west", "--context", "east")
	k.must("disconnect", "east", "--context", "west")

	dir := t.TempDir()
	k.must("connect", "--context", "east", "--to", "west", "--via", "north", "--dry-run", "--output-dir", dir)
	k.kubectl("--context", "east", "apply", "-f", filepath.Join(dir, "east", "peering-west.yaml"))
	k.kubectl("--context", "west", "apply", "-f", filepath.Join(dir, "west", "peering-east.yaml"))
	for _, name := range []string{"east", "west"} {
		k.eventually(name+"'s Peering is ready", func() string {
			if out := k.kubectl("--context", name, "get", "peerings", "-o", "wide"); !strings.Contains(out, " True ") ||
				!strings.Contains(out, "through the hub north") {
				return out
			}
			return ""
		})
	}
}
