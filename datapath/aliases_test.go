package datapath_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"testing"

	"github.com/safchain/ethtool"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
)

// aliasesOf returns the node's aliases for another node's ranges. They differ on
// every node, so that a checksum error on egress cannot cancel out on ingress.
func (n *node) aliasesOf(other *node) identity.Aliases {
	if !n.mesh.options.sameRanges || n == other {
		return nil
	}
	by := n.row.ClusterID
	of := other.row.ClusterID
	return identity.Aliases{
		{
			Real:  netip.MustParsePrefix("10.1.0.0/20"),
			Local: netip.MustParsePrefix(fmt.Sprintf("100.%d.%d.0/20", 64+by, 16*of)),
		},
		{
			Real:  netip.MustParsePrefix("fd00:10:1::/60"),
			Local: netip.MustParsePrefix(fmt.Sprintf("fdca:%d:0:%d0::/60", by, of)),
		},
	}
}

// aliasAddr returns another pod's address as this pod's cluster sees it.
func (p *pod) aliasAddr(other *pod, at netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(p.node.aliasesOf(other.node).Local(at.Addr()), at.Port())
}

// computeChecksums makes the node's link fill in checksums, like a real NIC. A
// veth omits them, and then nothing verifies them.
func (n *node) computeChecksums() {
	t := n.mesh.t
	n.ns.do(t, func() {
		tool, err := ethtool.NewEthtool()
		must(t, err)
		defer tool.Close()
		must(t, tool.Change("eth0", map[string]bool{"tx-checksum-ip-generic": false}))
	})
}

// Two pods with the same address communicate through their aliases.
func TestAliases(t *testing.T) {
	for name, opts := range variants(t, map[string]options{
		"IPv4": {}, "IPv6": allIPv6, "IPv4 over IPv6": {underlay6: true, dual: true},
		"IPv6 over IPv4": {ranges: []int{6}, dual: true},
	}, "IPv4", "IPv6") {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			opts.sameRanges = true
			m := newMesh(t, opts, 1, 2)
			client := m.nodes[0].addPod(300)
			server := m.nodes[1].addPod(300)
			if client.addr() != server.addr() {
				t.Fatalf("the pods have %s and %s", client.addr(), server.addr())
			}
			at := client.aliasAddr(server, server.echo())
			client.ns.reach(t, at)
			for _, n := range m.nodes {
				n.computeChecksums()
			}
			client.ns.reach(t, at)
			client.node.ns.reach(t, at)
			for _, option := range []func(socket int) error{
				func(int) error { return nil }, withHeaderOptions(at.Addr()), withoutChecksum,
			} {
				conn := dialUDPWith(t, client, at, option)
				for _, size := range []int{1, 1000, 9000} { // The last is fragmented.
					exchange(t, conn, size)
				}
			}
			// The socket gets the error only if the quoted packet is its own.
			closed := dialUDPWith(t, client, netip.AddrPortFrom(at.Addr(), 9), withHeaderOptions(at.Addr()))
			_, err := closed.Write([]byte("anybody?"))
			must(t, err)
			if _, err := closed.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("at a closed port: %v", err)
			}
			if drops := unwantedDrops(m.nodes...); len(drops) > 0 {
				t.Errorf("dropped: %v", drops)
			}
		})
	}
}

func dialUDPWith(t *testing.T, from *pod, to netip.AddrPort, option func(socket int) error) net.Conn {
	t.Helper()
	conn, err := from.ns.dial(t, "udp", to)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	raw, err := conn.(*net.UDPConn).SyscallConn()
	must(t, err)
	must(t, raw.Control(func(socket uintptr) { must(t, option(int(socket))) }))
	return conn
}

// withHeaderOptions inserts padding between the IP and UDP headers.
func withHeaderOptions(family netip.Addr) func(int) error {
	return func(socket int) error {
		if family.Is4() {
			return unix.SetsockoptString(socket, unix.IPPROTO_IP, unix.IP_OPTIONS, "\x01\x01\x01\x01")
		}
		return unix.SetsockoptString(socket, unix.IPPROTO_IPV6, unix.IPV6_DSTOPTS, "\x00\x00\x01\x04\x00\x00\x00\x00")
	}
}

func withoutChecksum(socket int) error {
	return unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_NO_CHECK, 1)
}

// A node sends from the receiver's alias for a third cluster's pod.
func TestNodeCannotSendFromAnotherLocalName(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{sameRanges: true}, 1, 2, 3)
	server := m.nodes[0].addPod(300)
	third := m.nodes[2].addPod(300)
	spoofer := m.nodes[1]
	spoofer.row.PodCIDRs = server.node.aliasesOf(third.node).LocalRanges(third.node.row.PodCIDRs)
	forged := spoofer.addPod(300)
	third.publishTo(server.node) // Agents would reject the sender's claim.
	at := server.echo()
	if forged.ns.connects(t, forged.aliasAddr(server, at)) || server.node.drops(datapath.DropForeignIdentity) == 0 {
		t.Errorf("packets from %s were taken; dropped: %v", forged.addr(), unwantedDrops(server.node))
	}
	third.ns.reach(t, third.aliasAddr(server, at))
}
