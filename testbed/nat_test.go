package testbed

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/host"
	"causeway/tunnel/transit"
)

// reflector responds to TCP and UDP on a node with the node's name and the source
// address that it sees.
func reflector(t *testing.T, b *Bed, cluster, node string) {
	t.Helper()
	var ln net.Listener
	var udp net.PacketConn
	at := fmt.Sprintf(":%d", transit.DefaultPort)
	err := host.InNS(b.nodeNS(cluster, node), func() (err error) {
		if ln, err = net.Listen("tcp", at); err == nil {
			udp, err = net.ListenPacket("udp", at)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close(); udp.Close() })
	go func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			fmt.Fprintf(conn, "%s/%s %s", cluster, node, conn.RemoteAddr())
			conn.Close()
		}
	}()
	go func() {
		for _, from, err := udp.ReadFrom(make([]byte, 1)); err == nil; _, from, err = udp.ReadFrom(make([]byte, 1)) {
			_, _ = udp.WriteTo(fmt.Appendf(nil, "%s/%s %s", cluster, node, from), from)
		}
	}()
}

func reflect1(conn net.Conn, timeScale time.Duration) (node string, seen netip.AddrPort) {
	_ = conn.SetDeadline(time.Now().Add(timeScale))
	if _, udp := conn.(*net.UDPConn); udp {
		_, _ = conn.Write([]byte{0})
	}
	response := make([]byte, 128)
	n, _ := io.ReadAtLeast(conn, response, 1)
	node, from, _ := strings.Cut(string(response[:n]), " ")
	seen, _ = netip.ParseAddrPort(from)
	return node, seen
}

func TestNATRouters(t *testing.T) {
	testenv.Release(t, testenv.Testbed)
	testenv.Tools(t, "nft", "haproxy")
	t.Parallel()
	for _, underlay := range []Underlay{UnderlayIPv4, UnderlayIPv6} {
		t.Run(string(underlay), func(t *testing.T) { testNATRouters(t, underlay) })
	}
}

func testNATRouters(t *testing.T, underlay Underlay) {
	b := mustUp(t, Options{
		Clusters: []string{"east", "west", "north"}, Underlay: underlay, SameNodeAddresses: true,
		NATOf: map[string]NAT{"east": NATLoadBalancer, "west": NATDialOut, "north": NATOneToOne},
	})
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s, err := b.State()
	must(err)
	east := &s.Clusters[0]
	west := &s.Clusters[1]
	north := &s.Clusters[2]
	for _, c := range s.Clusters {
		for _, n := range c.Nodes {
			reflector(t, b, c.Name, n.Name)
		}
	}
	at := func(a netip.Addr) netip.AddrPort { return netip.AddrPortFrom(a, transit.DefaultPort) }
	sendRequest := func(from, network string, to netip.AddrPort) (string, netip.AddrPort) {
		ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		defer cancel()
		conn, err := dialIn(ctx, b.nodeNS(from, "node1"), network, to.String())
		if err != nil {
			return "", netip.AddrPort{}
		}
		defer conn.Close()
		return reflect1(conn, 500*time.Millisecond)
	}
	// want retries, because the load balancer's health checks take a moment.
	want := func(from, network string, to netip.AddrPort, node string, source netip.Addr) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); ; {
			got, seen := sendRequest(from, network, to)
			if got == node && seen.Addr() == source {
				return
			}
			if node == "" || time.Now().After(deadline) {
				t.Errorf("%s from %s to %s reached %q as %s, want %q as %s", network, from, to, got, seen, node, source)
				return
			}
		}
	}
	balancer := east.Router.Balancer.Address
	public := at(north.PublicAddress("node2"))
	for _, network := range []string{"tcp", "udp"} {
		want("west", network, at(east.Nodes[1].Address), "west/node2", west.Nodes[0].Address)
		want("west", network, balancer, "east/node1", east.Router.Inside)
		want("west", network, balancer, "east/node2", east.Router.Inside)
		want("west", network, public, "north/node2", west.Router.Outside)
		want("east", network, at(west.Router.Outside), "", netip.Addr{})
	}

	conn, err := dialIn(ctx, b.nodeNS("west", "node1"), "udp", public.String())
	must(err)
	defer conn.Close()
	_, before := reflect1(conn, time.Minute)
	if _, again := reflect1(conn, time.Minute); again != before {
		t.Errorf("a flow's mapping changed from %s to %s", before, again)
	}
	changed := false
	for range 2 { // a random port may repeat
		must(b.ExpireNAT(ctx, "west"))
		_, after := reflect1(conn, time.Minute)
		changed = changed || (after.IsValid() && after != before)
	}
	if !changed {
		t.Errorf("the mapping %s outlived its expiry", before)
	}

	must(b.BlockUDP(ctx, "west", true))
	want("west", "udp", public, "", netip.Addr{})
	want("west", "tcp", public, "north/node2", west.Router.Outside)
	must(b.BlockUDP(ctx, "west", false))

	must(b.Partition(ctx, Partition{A: "west", B: "east", Loss: 100}))
	want("west", "udp", balancer, "", netip.Addr{})
	want("west", "udp", public, "north/node2", west.Router.Outside)
	must(b.HealAll(ctx))

	must(b.MoveBalancer(ctx, "east"))
	moved := netip.AddrPortFrom(balancer.Addr().Next(), balancer.Port())
	for _, network := range []string{"tcp", "udp"} {
		want("west", network, moved, "east/node1", east.Router.Inside)
		want("west", network, balancer, "", netip.Addr{})
	}
}
