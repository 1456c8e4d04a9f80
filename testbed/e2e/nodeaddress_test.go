package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/internal/ports"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// West's second node publishes an IP that leads to another machine from east's first. Its
// tunnel works nevertheless, because it sends from another IP, as a multi-homed node does.
func TestPeerCannotNameAServerAsItsNode(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "ip", "nft")
	t.Parallel()
	m := apart(t, 2, "east", "west")
	client := m.server("east", "node1", "client")
	server := m.server("west", "node2", "a")

	claimed := m.clusterState("west").Nodes[1].Address
	m.command("east/node1", "ip", "neighbor", "replace", claimed.String(), "dev", "eth0", "lladdr", "02:00:00:00:00:01")
	m.command("west/node2", "ip", "address", "add", "172.29.2.112", "dev", "eth0")
	m.command("west/node2", "ip", "route", "add", m.clusterState("east").Nodes[0].Address.String(), "dev", "eth0", "src", "172.29.2.112")

	m.connect("east", "west")
	m.talk(client, server)

	// The tunnel leads to a node's peering port, and the other machine responds to nothing.
	dialFrom := func(pod string) error {
		return host.InNS(m.bed.Internals().PodNS("east", pod), func() error {
			conn, err := net.DialTimeout("tcp", netip.AddrPortFrom(claimed, ports.Peering).String(), 3*time.Second)
			if err != nil {
				return err
			}
			return conn.Close()
		})
	}
	if dialFrom("client") == nil {
		t.Fatalf("west has received a connection to another machine, %s", claimed)
	}
	m.waitPrinted("east/node1", datapath.DropUnprovenNode, "bpf", "drops")
	m.waitPrinted("east/node1", "west/node2 has not proven", "status", "--verbose")

	wantNode := func(when, pod string) {
		t.Helper()
		m.eventually(when+", a pod reaches the node", func() string {
			if err := dialFrom(pod); err != nil {
				return err.Error()
			}
			return ""
		})
	}
	m.command("east/node1", "ip", "neighbor", "delete", claimed.String(), "dev", "eth0")
	wantNode("once the network leads to it", "client")

	// From here on, only the tunnel leads to the port, and the proof cannot be repeated.
	m.command("west/node2", "nft", `table inet closed { chain in { type filter hook input priority 0;
		iifname eth0 tcp dport 7958 drop; }; }`)
	wantNode("in the tunnel", "client")

	// A reboot empties the BPF maps, so only the state directory has the proof.
	m.eventually("the proof is saved", func() string {
		if data, err := os.ReadFile(m.stateFile("east", "node1", "proven-nodes.json")); !strings.Contains(string(data), claimed.String()) {
			return fmt.Sprintf("%s, %v", data, err)
		}
		return ""
	})
	node := testbed.Victim{Kind: "node", Cluster: "east", Node: "node1"}
	m.kill(node)
	m.start(node)
	m.server("east", "node1", "later")
	wantNode("after a reboot", "later")
}
