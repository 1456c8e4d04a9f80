package datapath_test

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// resetActive resets the connections through an address, and returns their number.
func (n *node) resetActive(t *testing.T, at netip.AddrPort) (sockets, packets int) {
	t.Helper()
	n.ns.do(t, func() {
		var err error
		sockets, packets, err = n.dp.ResetActive(t.Context(), func(f lb.FrontendKey, _ netip.AddrPort) bool {
			return netip.AddrPortFrom(f.Address, f.Port) == at
		})
		must(t, err)
	})
	return sockets, packets
}

// flood keeps an echo connection busy in both directions, and returns its first error.
func flood(t *testing.T, conn net.Conn) <-chan error {
	ended := make(chan error, 2)
	go func() {
		_, err := io.Copy(io.Discard, conn)
		ended <- err
	}()
	go func() {
		for buf := make([]byte, 4096); ; {
			if _, err := conn.Write(buf); err != nil {
				ended <- err
				return
			}
		}
	}()
	t.Cleanup(func() { conn.Close() })
	return ended
}

// wantActiveReset checks that an idle and a busy connection to a live backend are reset,
// and that one through another address is not.
func (n *node) wantActiveReset(t *testing.T, client externalHost, at, other netip.AddrPort) {
	t.Helper()
	_, idle := client.ask(t, "tcp", at)
	defer idle.Close()
	_, kept := client.ask(t, "tcp", other)
	defer kept.Close()
	_, busy := client.ask(t, "tcp", at)
	ended := flood(t, busy)

	if _, got := n.resetActive(t, at); got != 2 {
		t.Errorf("%s: reset %d connections, want 2", at, got)
	}
	if _, err := idle.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("%s: the idle client got %v, want a reset", at, err)
	}
	// The error goes to one call, and the other sees a closed connection.
	if read, write := <-ended, <-ended; !errors.Is(errors.Join(read, write), unix.ECONNRESET) {
		t.Errorf("%s: the busy client got %v and %v, want a reset", at, read, write)
	}
	if _, got := n.resetActive(t, at); got != 0 {
		t.Errorf("%s: reset %d connections again", at, got)
	}

	must(t, kept.SetDeadline(time.Now().Add(packetTimeout)))
	exchange(t, kept, 100)
	_, next := client.ask(t, "tcp", at)
	next.Close()
}

func TestConnectionsToLiveBackendsAreReset(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 2)
		n := m.nodes[0]
		machine := newClient(t, m)
		sandbox := n.addPod(300)
		backend := m.nodes[1].addPod(301).serveIdentify()

		other := netip.AddrPortFrom(n.row.Address, nodePort+1)
		n.openOutside(n.nodePort(), false, backend)
		n.openOutside(other, false, backend)
		n.wantActiveReset(t, machine, n.nodePort(), other)

		n.wantActiveReset(t, sandbox.client(), n.openService(80, nil, backend.addr()), n.openService(81, nil, backend.addr()))
	})
}

func TestDelegatedConnectionsAreReset(t *testing.T) {
	testenv.Tools(t, "nft")
	t.Parallel()
	m := newMesh(t, options{chained: true, outside: true}, 1)
	n := m.nodes[0]
	machine := newClient(t, m)
	backend := n.addAnyPod(300).serveIdentify()
	open := func(port uint16) netip.AddrPort {
		n.openService(port, func(f *lb.Frontend) {
			f.Address = n.row.Address
			f.Outside = true
			f.Delegates = true
		}, backend.addr())
		return netip.AddrPortFrom(n.row.Address, port)
	}

	// These rules stand for kube-proxy's.
	n.ns.do(t, func() {
		nft := exec.Command("nft", "-f", "-")
		nft.Stdin = strings.NewReader(`table ip proxy {
			chain pre { type nat hook prerouting priority -100; tcp dport { 30000, 30001 } dnat to ` + backend.addr().String() + `:7080; }
			chain post { type nat hook postrouting priority 100; ct status dnat masquerade; }
		}
		`)
		if out, err := nft.CombinedOutput(); err != nil {
			t.Errorf("nft: %v: %s", err, out)
		}
	})
	n.wantActiveReset(t, machine, open(30000), open(30001))
}

func TestSelectsFollowsTheKernel(t *testing.T) {
	n, client, local, remote := newShop(t)
	n.openShop(lb.AffinityNone, local, remote)
	key := lb.FrontendKey{Address: n.shop().Addr(), Port: n.shop().Port(), Protocol: l4.TCP}
	selects := func(what string, first, second bool) {
		t.Helper()
		if a, b := n.dp.Frontends().Selects(key, 1), n.dp.Frontends().Selects(key, 2); a != first || b != second {
			t.Errorf("%s: selects the first cluster: %t; the second: %t", what, a, b)
		}
	}

	selects("without a split", false, false)
	n.setSplit(weighted(1, 1), 0)
	selects("with weights", false, false)
	n.setSplit(ordered(1, 2), 0)
	selects("with an order", true, false)
	n.setQuarantine(true, local)
	selects("after a failover", false, true)

	// A terminating standby loses its UDP sockets too.
	client.ns.connectUDP(t, "pod", unix.AF_INET, n.shop())
	n.setQuarantine(true, remote)
	n.setQuarantine(false, local)
	if lost, err := n.dp.UDPSockets().Lost(); err != nil || len(lost) != 1 || !lost[0].Displaced {
		t.Errorf("the lost UDP sockets are %+v, with error %v; want a displaced one", lost, err)
	}
}
