package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/releases"
	"causeway/tunnel/vxlan"
)

// vxlanSent returns the number of bytes that a cluster's first node has sent in VXLAN.
func (m *mesh) vxlanSent(cluster string) (bytes uint64) {
	m.inject(host.WithHandle(m.bed.Internals().NodeNS(cluster, "node1"), func(h *netlink.Handle) error {
		link, err := h.LinkByName(vxlan.DefaultName)
		if err == nil {
			bytes = link.Attrs().Statistics.TxBytes
		}
		return err
	}))
	return bytes
}

// awaitCompact waits until the echoes are compact TCP in both directions, or VXLAN in both.
func (m *mesh) awaitCompact(compact bool, load *echoes) {
	m.Helper()
	const size = 2 << 20
	for _, cluster := range []string{"east", "west"} {
		echoed := load.bytes.Load()
		sent := m.vxlanSent(cluster)
		m.eventually(fmt.Sprintf("%s sends compact TCP: %t", cluster, compact), func() string {
			if load.bytes.Load()-echoed < size {
				return "too little has been echoed"
			}
			inVXLAN := m.vxlanSent(cluster) - sent
			echoed, sent = load.bytes.Load(), m.vxlanSent(cluster)
			if (inVXLAN < size/4) != compact {
				return fmt.Sprintf("%d bytes were in VXLAN", inVXLAN)
			}
			return ""
		})
	}
}

// The encoding survives a rollback and an upgrade under traffic, even if the other node's
// agent is down and reads nothing from etcd.
func TestCompactTCPWithThePreviousRelease(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	t.Parallel()
	releases.Program(t, releases.Latest)
	m := sameRanges(t, testbed.Options{Links: testbed.Links{Checksums: true}})
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	m.connect("east", "west")
	m.talk(east, west)
	marker := newMarker()
	seen := m.wiretap(marker)
	load := m.echo(east, west, marker)
	m.awaitCompact(true, load)

	eastAgent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	m.kill(eastAgent)
	t.Logf("the rollback stalled traffic for %s", load.across("a rollback", func() {
		m.launchPrevious("west", "node1")
		m.awaitCompact(true, load)
	}))
	m.start(eastAgent)
	m.talk(west, east)

	t.Logf("the upgrade stalled traffic for %s", load.across("an upgrade", func() {
		m.configure(identity.NodeName{Cluster: "west", Node: "node1"}, func(*agent.Config) {})
		m.awaitCompact(true, load)
	}))
	m.rotate("west/node1")
	m.awaitCompact(true, load)
	load.stop()

	if s := seen(); s.marked > 0 || s.packets == 0 {
		t.Errorf("the capture has plaintext or nothing: %v", s)
	}
	if log, _ := os.ReadFile(m.bed.AgentLog("west", "node1")); strings.Contains(string(log), "another program changed") {
		t.Errorf("an agent has taken the other release's allowed IPs for damage:\n%s", log)
	}
}

// The kernel responds to a packet without a peer with an ICMP error that quotes it. The source
// of compact TCP is no local address, so that error would take the default route.
func TestCompactTCPWithoutAPeerLeaksNothing(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Bed(t)
	requireKernelWireGuard(t)
	testenv.Tools(t, "ip", "wg")

	m := apartWith(t, testbed.Options{})
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	m.connect("east", "west")
	m.talk(east, west)
	client, server := m.pathBetween(east, west).connect()
	defer client.Close()
	defer server.Close()
	m.kill(testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}) // It would restore the peer.

	onNode := func(f func() error) { m.inject(host.InNS(m.bed.Internals().NodeNS("east", "node1"), f)) }
	run := func(command string) (output string) {
		onNode(func() error {
			words := strings.Fields(command)
			out, err := exec.Command(words[0], words[1:]...).CombinedOutput()
			output = string(out)
			if err != nil {
				return fmt.Errorf("%s: %w: %s", command, err, out)
			}
			return nil
		})
		return output
	}
	onNode(func() error { return os.WriteFile("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", []byte("0"), 0) })
	run("ip address add fd98::2/64 dev eth0 nodad")
	run("ip -6 route add default via fd98::1")
	run("ip neighbor add fd98::1 lladdr 02:00:00:00:00:01 dev eth0")

	_, err := server.Write([]byte("an offer"))
	m.inject(err)
	_, err = client.Read(make([]byte, 8))
	m.inject(err)

	device := run("wg show interfaces")
	run("wg set " + device + " peer " + run("wg show "+device+" peers") + " remove")
	inVXLAN := m.vxlanSent("east")
	_, err = client.Write(make([]byte, 1000))
	m.inject(err)
	if sent := m.vxlanSent("east") - inVXLAN; sent >= 1000 {
		t.Fatal("the packet was not compact TCP")
	}

	var counters []byte
	onNode(func() (err error) {
		counters, err = os.ReadFile("/proc/thread-self/net/snmp6")
		return err
	})
	if !regexp.MustCompile(`Icmp6OutDestUnreachs\s+0\n`).Match(counters) {
		t.Error("the node has sent an ICMPv6 error")
	}
}
