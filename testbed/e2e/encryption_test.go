package e2e

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"causeway/agent"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"

	"sigs.k8s.io/yaml"
)

// newMarker is a text that nothing else has.
func newMarker() string { return "marker-" + rand.Text() }

// command runs clustermesh on a node and returns its output.
func (m *mesh) command(node string, argv ...string) string {
	m.Helper()
	at, err := testbed.ParseTarget(node)
	if err != nil {
		m.Fatal(err)
	}
	var out bytes.Buffer
	code, err := m.bed.Exec(m.Context(), at, argv, testbed.Stdio{Out: &out, Err: &out})
	if err != nil || code != 0 {
		m.Fatalf("%s: %q ended with %d, %v: %s", node, argv, code, err, out.String())
	}
	return out.String()
}

func (m *mesh) rotate(node string) {
	m.Helper()
	m.command(node, "clustermesh", "encryption", "rotate", "--wait")
}

// kill and start match the testbed commands.
func (m *mesh) kill(v testbed.Victim) {
	m.Helper()
	if err := m.bed.Kill(m.Context(), v); err != nil {
		m.Fatal(err)
	}
}

func (m *mesh) start(v testbed.Victim) {
	m.Helper()
	if err := m.bed.Start(m.Context(), v); err != nil {
		m.Fatal(err)
	}
}

// devices returns the names of a node's WireGuard interfaces.
func (m *mesh) devices(node string) (names []string) {
	m.Helper()
	at, err := testbed.ParseNode(node)
	if err != nil {
		m.Fatal(err)
	}
	s := mustState(m.T, m.bed)
	c, err := clusterOf(s, at.Cluster)
	if err != nil {
		m.Fatal(err)
	}
	name := m.bed.Internals().WireGuardName(c.ID, at.Node)
	for line := range strings.Lines(m.command(node, "ip", "-br", "link")) {
		if device, _, _ := strings.Cut(line, " "); strings.HasPrefix(device, name) {
			names = append(names, device)
		}
	}
	return names
}

// slotOf returns the number at the end of an interface name.
func slotOf(device string) int { return int(device[len(device)-1] - '0') }

// TestNothingInTheClear captures all underlay links while clusters connect and
// nodes fail. The marker in the pods' traffic must never appear.
func TestNothingInTheClear(t *testing.T) {
	testenv.Default(t)
	testenv.Measures(t)
	testenv.Tools(t, "ip")
	t.Parallel()
	m := newUnconnected(t, 2, "east", "west")
	marker := newMarker()
	seen := m.wiretap(marker)
	near := m.server("east", "node2", "shop-2")
	far1 := m.server("west", "node1", "shop-3")
	far2 := m.server("west", "node2", "shop-2")
	c := m.chat("east", marker, near, far1, far2)
	m.connect("east", "west")
	c.waitAnswers("the connect")

	agent := testbed.Victim{Kind: "agent", Cluster: "west", Node: "node2"}
	node := testbed.Victim{Kind: "node", Cluster: "west", Node: "node2"}
	const udpToVictim = "UDP to west/shop-2"
	for _, event := range []struct {
		name  string
		limit time.Duration // longest gap between UDP responses; 0: unlimited
		do    func()
	}{
		{"killing an agent", 2 * time.Second, func() { m.kill(agent) }},
		{"starting the agent", 2 * time.Second, func() { m.start(agent) }},
		{"rotating keys", 2 * time.Second, func() {
			m.rotate("east/node1")
			m.rotate("west/node2")
		}},
		{"killing WireGuard", 2 * time.Second, func() {
			if len(mustWireGuard(m, "west", "node2")) > 0 { // in user space
				m.kill(testbed.Victim{Kind: "wireguard", Cluster: "west", Node: "node2"})
			}
		}},
		{"removing a rule", 5 * time.Second, func() { m.command("west/node2", "ip", "rule", "del", "pref", "77") }},
		{"removing routes", 5 * time.Second, func() {
			for _, device := range m.devices("west/node2") {
				m.command("west/node2", "ip", "route", "flush", "table", fmt.Sprint(0xca00+slotOf(device)))
			}
		}},
		{"removing a device", 5 * time.Second, func() {
			for _, device := range m.devices("west/node2") {
				m.command("west/node2", "ip", "link", "del", device)
			}
		}},
		{"killing a node", 0, func() { m.kill(node); m.start(node) }},
	} {
		pauses := c.pauses()
		event.do()
		c.waitAnswers(event.name)
		all := pauses()
		took := time.Duration(0)
		for kind, pause := range all {
			if strings.HasPrefix(kind, udpToVictim) {
				took = max(took, pause)
			}
		}
		if event.limit > 0 {
			promiseWithin(t, "a pause by "+event.name, took, event.limit)
		}
		if event.limit > 0 && took > event.limit {
			t.Logf("%s: all pauses: %v", event.name, all)
			m.explainTunnels("east/node1", "west/node2")
		}
	}
	c.end()
	c.wantResponseCounts(100)
	s := seen()
	t.Log(s)
	if s.marked > 0 || s.vxlan > 0 {
		t.Errorf("in the clear: %v", s)
	}
	if s.packets < 1000 || s.missed > uint32(s.packets/10) {
		t.Errorf("this says nothing: %v", s)
	}
}

// explainTunnels logs the nodes' tunnel status and their agents' logs.
func (m *mesh) explainTunnels(nodes ...string) {
	m.Helper()
	for _, node := range nodes {
		at, err := testbed.ParseNode(node)
		if err != nil {
			m.Fatal(err)
		}
		log, err := os.ReadFile(m.bed.AgentLog(at.Cluster, at.Node))
		m.Logf("%s: %s\n%s%v", node, m.command(node, "clustermesh", "encryption", "status"), log, err)
	}
}

func mustWireGuard(m *mesh, cluster, node string) []*testbed.Process {
	m.Helper()
	ps, err := m.bed.Internals().WireGuardProcesses(mustState(m.T, m.bed), cluster, node)
	if err != nil {
		m.Fatal(err)
	}
	return ps
}

// TestWiretap is the control for TestNothingInTheClear: without encryption, the
// capture finds the marker.
func TestWiretap(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "ip")
	t.Parallel()
	m := newMeshOf(t, testbed.Options{Encryption: identity.EncryptOff, Nodes: 1})
	marker := newMarker()
	seen := m.wiretap(marker)
	c := m.chat("east", marker, m.server("west", "node1", "shop-3"))
	c.waitAnswers("the start")
	c.end()
	if s := seen(); s.marked < 4 || s.crossing < 4 {
		t.Errorf("only %v", s)
	}
}

// Traffic is encrypted even if only one of the clusters requires it.
func TestOneClusterRequiresEncryption(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "ip")
	t.Parallel()
	m := newMeshOf(t, testbed.Options{EncryptionOf: map[string]identity.Encryption{"west": identity.EncryptOff}, Nodes: 1})
	marker := newMarker()
	seen := m.wiretap(marker)
	c := m.chat("east", marker, m.server("west", "node1", "shop-3"))
	c.waitAnswers("the start")
	c.end()
	if s := seen(); s.marked > 0 || s.crossing > 0 || s.packets == 0 {
		t.Errorf("in the clear: %v", s)
	}
}

// TestEncryptionIsToggled disables and enables encryption node by node, under
// traffic. No packet is dropped for using the previous mode or for lack of a
// session.
func TestEncryptionIsToggled(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "ip")
	t.Parallel()
	m := newMeshOf(t, testbed.Options{Nodes: 2})
	nodes := []identity.NodeName{{Cluster: "east", Node: "node1"}, {Cluster: "east", Node: "node2"}, {Cluster: "west", Node: "node1"}, {Cluster: "west", Node: "node2"}}
	dropped := func() (n uint64) {
		for _, at := range nodes {
			client := m.bed.Client(at.Cluster, at.Node)
			drops, err := client.BPFDrops(t.Context())
			client.Close()
			if err != nil {
				t.Fatal(err)
			}
			for _, d := range drops {
				if d.Reason == datapath.DropCleartext || d.Reason == datapath.DropUnencrypted || d.Reason == datapath.DropUnknownNode {
					n += d.Packets
				}
			}
		}
		return n
	}
	before := dropped()
	turn := func(to identity.Encryption, mode identity.TunnelMode) {
		for _, at := range nodes {
			m.configure(at, func(c *agent.Config) { c.Encryption.Mode = to })
		}
		for _, at := range nodes {
			client := m.bed.Client(at.Cluster, at.Node)
			defer client.Close()
			m.eventually(fmt.Sprintf("%s/%s sends by %s", at.Cluster, at.Node, mode), func() string {
				e, err := client.Encryption(t.Context())
				if err != nil {
					return err.Error()
				}
				for _, n := range e.Nodes {
					if n.Mode != mode {
						return fmt.Sprintf("%s to %s/%s", n.Mode, n.Cluster, n.Node)
					}
				}
				return ""
			})
		}
	}
	r := m.during("east", 200, func() {
		turn(identity.EncryptOff, identity.TunnelPlain)
		turn(identity.EncryptAll, identity.TunnelWireGuard)
	})
	m.wantAll(r, nil, "east", "west")
	if n := dropped() - before; n > 0 {
		t.Errorf("%d packets were dropped", n)
	}
}

// configure restarts a node's agent with a changed configuration.
func (m *mesh) configure(at identity.NodeName, change func(*agent.Config)) {
	m.Helper()
	m.start(m.stopAndConfigure(at, change))
}

func (m *mesh) stopAndConfigure(at identity.NodeName, change func(*agent.Config)) testbed.Victim {
	m.Helper()
	file := m.bed.Internals().AgentConfig(at.Cluster, at.Node)
	c, err := agent.LoadConfig(file)
	if err != nil {
		m.Fatal(err)
	}
	change(&c)
	doc, err := yaml.Marshal(c)
	if err != nil {
		m.Fatal(err)
	}
	victim := testbed.Victim{Kind: "agent", Cluster: at.Cluster, Node: at.Node}
	m.kill(victim)
	if err := os.WriteFile(file, doc, 0o600); err != nil {
		m.Fatal(err)
	}
	return victim
}

// TestInterCluster encrypts only the traffic between clusters.
func TestInterCluster(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "ip")
	t.Parallel()
	m := newMeshOf(t, testbed.Options{Encryption: identity.EncryptInterCluster})
	for _, c := range []struct {
		name   string
		server *testbed.PodStatus
		clear  bool
	}{
		{"to the other cluster", m.server("west", "node1", "far"), false},
		{"within the cluster", m.server("east", "node2", "near"), true},
	} {
		marker := newMarker()
		seen := m.wiretap(marker)
		ask := &chatter{m: m, marker: marker, kinds: map[string]*answered{}}
		at := fmt.Sprintf("http://[%v]:%d/%s", c.server.Address6, backendPort, marker)
		if err := ask.askService(t.Context(), "east", at); err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
		if s := seen(); (s.marked > 0) != c.clear || s.crossing > 0 || s.packets == 0 {
			t.Errorf("%s: %v", c.name, s)
		}
	}
}

// TestKeysAndAgentsComeAndGo rotates keys and kills agents in both clusters. No
// request between them may fail.
func TestKeysAndAgentsComeAndGo(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "ip")
	t.Parallel()
	m := newMesh(t)
	rounds := 3
	if os.Getenv("CAUSEWAY_SOAK") != "" {
		rounds = 20
	}
	nodes := []string{"east/node1", "west/node1", "west/node2", "east/node2"}
	r := m.during("east", 500, func() {
		for i := range rounds {
			m.rotate(nodes[i%len(nodes)])
			at, _ := testbed.ParseNode(nodes[(i+1)%len(nodes)])
			victim := testbed.Victim{Kind: "agent", Cluster: at.Cluster, Node: at.Node}
			m.kill(victim)
			m.start(victim)
		}
	})
	m.wantAll(r, nil, "east", "west")
	t.Logf("%d requests, %d failed", r.Requests, r.Failed)
}

// Pods reach each other and the Service in both IP families, on IPv4 and IPv6
// underlays.
func TestDualStack(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	for _, underlay := range []testbed.Underlay{testbed.UnderlayIPv4, testbed.UnderlayIPv6} {
		t.Run(string(underlay), func(t *testing.T) {
			m := newMeshOf(t, testbed.Options{Underlay: underlay})
			marker := newMarker()
			seen := m.wiretap(marker)
			near := m.server("east", "node2", "near")
			far := m.server("west", "node2", "far")
			for _, pod := range []*testbed.PodStatus{near, far} {
				if !pod.Address.Is4() || !pod.Address6.Is6() {
					t.Fatalf("pod %s/%s has the addresses %v and %v", pod.Cluster, pod.Name, pod.Address, pod.Address6)
				}
			}
			for _, cluster := range []string{"east", "west"} {
				c := m.chat(cluster, marker, near, far)
				c.waitAnswers("the start")
				c.end()
				for _, six := range []bool{false, true} {
					one := *m
					one.shop = m.serviceURL(cluster, six)
					r, err := one.load(t.Context(), cluster, 100, time.Second)
					m.wantAll(r, err, "east", "west")
				}
			}
			if s := seen(); s.marked > 0 || s.vxlan > 0 || s.fragments > 0 || s.packets < 100 {
				t.Errorf("on the underlay: %v", s)
			}
		})
	}
}
