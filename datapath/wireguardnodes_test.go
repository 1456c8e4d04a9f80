package datapath_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	causewaytun "causeway/tunnel/tun"
	"causeway/tunnel/underlay"
	tunnelvxlan "causeway/tunnel/vxlan"
	"causeway/tunnel/wireguard"
)

// serveArgument makes the test binary run as the userspace WireGuard process.
const serveArgument = "serve-wireguard"

// serveIfAsked never returns in a process that was started to run WireGuard,
// Causeway's or bare.
func serveIfAsked() {
	if len(os.Args) == 3 && os.Args[1] == bareArgument {
		exit(serveBare(os.Args[2]))
	}
	if len(os.Args) != 5 || os.Args[1] != serveArgument {
		return
	}
	ctx, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	mtu, err := strconv.Atoi(os.Args[3])
	if err == nil {
		err = wireguard.Serve(ctx, os.Args[2], mtu, tunnelvxlan.DefaultPort, os.Stderr)
	}
	exit(err)
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// deviceNumber makes device names unique across nodes, whose sockets share a
// directory.
var deviceNumber atomic.Uint32

// wireGuardPorts are the nodes' UDP ports, by slot.
var wireGuardPorts = [identity.TunnelSlots]uint16{wireguard.DefaultPort, wireguard.DefaultPort + 1}

// newEncryptedMesh is newMesh with userspace WireGuard between all nodes, one
// process each, as agents set it up to encrypt all traffic. It waits for all
// sessions.
func newEncryptedMesh(t testing.TB, clusters ...identity.ClusterID) *mesh {
	t.Helper()
	return newEncryptedMeshWith(t, options{}, clusters...)
}

func newEncryptedMeshWith(t testing.TB, opts options, clusters ...identity.ClusterID) *mesh {
	t.Helper()
	opts.encrypted = true
	m := newMesh(t, opts, clusters...)
	wgs := map[*node]*wireguard.WireGuard{}
	for _, n := range m.nodes {
		wgs[n] = n.openWireGuard()
	}
	// Each pair of nodes has a row, which is applied to its targets in order.
	rows := map[[2]*node]identity.Tunnel{}
	for _, n := range m.nodes {
		for _, other := range m.nodes {
			if n == other {
				continue
			}
			row := n.encryptedTo(other, 0, 0)
			row.Keys = wgs[other].Keys()
			rows[[2]*node{n, other}] = row
			must(t, wgs[n].Update(context.Background(), row))
		}
	}
	for pair, row := range rows {
		n := pair[0]
		awaitSession(t, wgs[n], row.NodeName())
		must(t, n.dp.Tunnels().Update(context.Background(), row))
		must(t, n.routes.Update(context.Background(), row))
	}
	return m
}

// openWireGuard starts the node's WireGuard as an agent does, and runs it until
// the test ends.
func (n *node) openWireGuard() *wireguard.WireGuard {
	t := n.mesh.t
	t.Helper()
	program, err := os.Executable()
	must(t, err)
	n.wireGuard = fmt.Sprintf("wgd%d-%d-", os.Getpid()%100000, deviceNumber.Add(1))
	cfg := wireguard.Config{
		StateDir: filepath.Join(t.TempDir(), "state"), Node: n.row.Address, Tunnel: n.config.Tunnel,
		Ports: wireGuardPorts, Name: n.wireGuard,
		Kind: wireguard.KindUserspace, MTU: underlay.WireGuardMTU(underlayMTU, n.row.Address),
		Command: []string{program, serveArgument},
		Log:     slog.New(slog.DiscardHandler),
		OnDevice: func(slot uint8, index int) (err error) {
			n.ns.do(t, func() { err = n.dp.AttachWireGuard(slot, index) })
			return err
		},
	}
	t.Cleanup(func() {
		n.ns.do(t, func() { must(t, wireguard.RemoveWireGuard(context.Background(), cfg)) })
	})
	var wg *wireguard.WireGuard
	n.ns.do(t, func() { wg, err = wireguard.Open(context.Background(), cfg) })
	if err != nil {
		t.Fatal(err)
	}
	must(t, n.dp.OfferCompactTCP())
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- wg.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		must(t, <-done)
		must(t, wg.Close())
	})
	return wg
}

// awaitSession waits for a session with a node, in slot 0 at both ends.
func awaitSession(t testing.TB, wg *wireguard.WireGuard, with identity.NodeName) {
	t.Helper()
	deadline := time.After(30 * time.Second)
	for {
		changed := wg.Changed()
		if wg.Shaken(with, 0, 0) {
			return
		}
		select {
		case <-changed:
		case <-deadline:
			status, err := wg.Status()
			t.Fatalf("there is no session with %s: %+v %v", with, status, err)
		}
	}
}

// TestLargePacketsReachWireGuard sends a stream between pods. The programs,
// routes and guard must not make the kernel segment GSO packets on their way to
// the WireGuard process, or coalesced ones on their way from it.
func TestLargePacketsReachWireGuard(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Root(t)
	if !tunTakesLargePackets(t) {
		testenv.KernelLacks(t, "tunnel GSO on TUN devices (Linux 6.17)")
	}
	m := newEncryptedMesh(t, 1, 2)
	a := m.nodes[0]
	b := m.nodes[1]
	from := a.addPod(300)
	to := b.addPod(300)
	sent := a.wireGuardStatistics()
	received := b.wireGuardStatistics()
	const size = 32 << 20
	at := netip.AddrPortFrom(to.addr(), 7001)
	arrived := to.ns.receive(t, at)
	conn, err := from.ns.dial(t, "tcp4", at)
	if err != nil {
		t.Fatal(err)
	}
	must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	_, err = conn.Write(make([]byte, size))
	must(t, errors.Join(err, conn.Close()))
	if got := <-arrived; got != size {
		t.Errorf("%d of %d bytes arrived", got, size)
	}
	for what, mean := range map[string]uint64{
		"handed to WireGuard":  mean(size, a.wireGuardStatistics().TxPackets-sent.TxPackets),
		"taken from WireGuard": mean(size, b.wireGuardStatistics().RxPackets-received.RxPackets),
	} {
		t.Logf("packets %s have %d bytes of payload on average", what, mean)
		if mean < 4*uint64(m.options.podMTU()) {
			t.Errorf("packets %s have %d bytes of payload on average, as if they came one by one", what, mean)
		}
	}
	if unwanted := unwantedDrops(a, b); len(unwanted) != 0 {
		t.Errorf("packets were dropped: %v", unwanted)
	}
}

func mean(bytes, packets uint64) uint64 { return bytes / max(packets, 1) }

// tunTakesLargePackets reports whether this kernel passes VXLAN GSO packets to
// a TUN device unsegmented.
func tunTakesLargePackets(t testing.TB) (takes bool) {
	newNamespace(t).do(t, func() {
		device, err := causewaytun.Open("probe", 1440, tunnelvxlan.DefaultPort)
		if err != nil {
			t.Error(err)
			return
		}
		takes = device.Tunnels()
		must(t, device.Close())
	})
	return takes
}

// wireGuardStatistics returns the counters of slot 0's device, where a GSO
// packet counts once.
func (n *node) wireGuardStatistics() (s netlink.LinkStatistics) {
	n.ns.do(n.mesh.t, func() {
		link, err := netlink.LinkByName(n.wireGuard + "0")
		must(n.mesh.t, err)
		s = *link.Attrs().Statistics
	})
	return s
}
