package tunnels

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/tunnel/wireguard"
)

// A handshake after the last pod packet rules out the WireGuard port.
func TestClosedPorts(t *testing.T) {
	heard := time.Now()
	node := tunnelNode("west", 1, 0)
	for _, test := range []struct {
		mode      identity.Encryption
		handshake time.Time
		want      string
	}{
		{identity.EncryptAll, time.Time{}, "UDP port 51871 (WireGuard)"},
		{identity.EncryptAll, heard.Add(-time.Second), "UDP port 51871 (WireGuard)"},
		{identity.EncryptAll, heard.Add(time.Second), "UDP port 4789 (VXLAN"},
		{identity.EncryptOff, time.Time{}, "UDP port 4789 (VXLAN)"},
	} {
		node := node
		node.Encryption = test.mode
		p := Ports{Cluster: "east", Mode: test.mode, VXLAN: 4789, Status: func() (wireguard.Status, error) {
			return wireguard.Status{Peers: []wireguard.PeerStatus{{
				Node: node.NodeName(), Handshake: test.handshake,
			}}}, nil
		}}
		if got := p.Closed(node, heard); !strings.HasPrefix(got, test.want) {
			t.Errorf("%s, handshake %s after the last packet: %q, want %q",
				test.mode, test.handshake.Sub(heard), got, test.want)
		}
	}
}

func TestPortsInWords(t *testing.T) {
	p := Ports{Cluster: "east", Mode: identity.EncryptInterCluster, VXLAN: 4789}
	for _, test := range []struct {
		node identity.Node
		want string
	}{
		{tunnelNode("west", 1, 1), "UDP port 51872 (WireGuard)"},
		{tunnelNode("west", 1, 1, 0), "UDP ports 51871 and 51872 (WireGuard)"},
		{tunnelNode("west", 1), "the UDP ports of encryption.ports (WireGuard)"},
		{tunnelNode("east", 2, 0), "UDP port 4789 (VXLAN)"},
	} {
		if got := p.Of(test.node); got != test.want {
			t.Errorf("%v: got %q, want %q", test.node.TunnelKeys, got, test.want)
		}
	}
}

// The message names the port to open and, if it is known, the direction.
func TestWhyThereIsNoSession(t *testing.T) {
	tables := tabletest.New(t)
	node := tunnelNode("west", 1, 0)
	other := identity.NodeName{Cluster: "west", Node: "node2"}
	var status wireguard.Status
	p := Ports{Tables: tables, Mode: identity.EncryptAll}
	why := func(want string) {
		t.Helper()
		if got := p.WhyNoSession(node); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	why("UDP port 51871 (WireGuard) is dropped between the clusters: open it between all nodes, in both directions")
	p.Status = func() (wireguard.Status, error) { return status, nil }
	status.Peers = []wireguard.PeerStatus{{Node: node.NodeName()}, {Node: other, Received: 100, Handshake: time.Now()}}
	why("no packets arrive from west/node1")
	status.Peers[0].Received = 148
	why("is dropped on the path to west/node1: its packets arrive here")
	status.Peers[0].Handshake = time.Now()
	why("UDP port 51871 (WireGuard) is dropped between the clusters: open it")
	node = tunnelNode("west", 1, 0, 1)
	why("UDP ports 51871 and 51872 (WireGuard) are dropped between the clusters: open them")
	status.Problems = []string{"UDP port 51871 is another process's"}
	why("is another process's")
	node.TunnelKeys = nil
	why("west/node1 has not published a key")
	tabletest.Put(t, tables, tables.Tunnels, identity.Tunnel{
		Cluster: "west", Node: "node1", Mode: identity.TunnelClosed, Why: "this node has no key yet",
	})
	why("this node has no key yet")

	node = tunnelNode("west", 1, 1, 0)
	node.Address = netip.MustParseAddr("2001:db8::1")
	if got := p.Target(node); got != "[2001:db8::1]:51872/udp" {
		t.Errorf("the target is %s", got)
	}
}
