package wireguard

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/tunnel/internal/sysctl"
	"causeway/tunnel/internal/tunneltest"
	"causeway/tunnel/underlay"
	"causeway/tunnel/vxlan"
)

// serveArgument makes the test binary run as the userspace WireGuard process.
const serveArgument = "serve-wireguard"

// endArgument makes it record its start in a file, and exit immediately.
const endArgument = "end-at-once"

func endIfAsked() {
	if len(os.Args) < 3 || os.Args[1] != endArgument {
		return
	}
	file, err := os.OpenFile(os.Args[2], os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err == nil {
		_, err = file.WriteString("\n")
	}
	fmt.Fprintln(os.Stderr, errors.Join(err, errors.New("no TUN today")))
	os.Exit(1)
}

// serveIfAsked never returns in a process that was started to run WireGuard.
func serveIfAsked() {
	if len(os.Args) != 5 || os.Args[1] != serveArgument {
		return
	}
	ctx, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	mtu, err := strconv.Atoi(os.Args[3])
	if err == nil {
		err = Serve(ctx, os.Args[2], mtu, vxlan.DefaultPort, os.Stderr)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// deviceNumber makes device names unique across nodes, whose sockets share a
// directory.
var deviceNumber atomic.Uint32

// machine is a node: a network namespace with a link to the test's shared switch.
type machine struct {
	t      testing.TB
	number int
	space  netns.NsHandle
	cfg    Config
	row    identity.Tunnel
	wg     *WireGuard
	stop   func()
}

// families selects the IP families of the underlay and the pods.
type families struct{ underlay6, pods6 bool }

// kinds returns the device kinds that this kernel supports.
func kinds(t testing.TB) []string {
	t.Helper()
	testenv.Root(t)
	list := []string{KindUserspace}
	done := make(chan bool)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with its goroutine
		must(t, unix.Unshare(unix.CLONE_NEWNET))
		done <- netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: tunneltest.Attrs("wg")}) == nil
	}()
	if <-done {
		list = append(list, KindKernel)
	}
	return list
}

// eachKind runs a test in parallel for each device kind. Each has its own
// machines, and spends most of its time waiting.
func eachKind(t *testing.T, f func(t *testing.T, kind string)) {
	t.Parallel()
	for _, kind := range kinds(t) {
		t.Run(kind, func(t *testing.T) { f(t, kind) })
	}
}

// machines creates nodes on one underlay.
func machines(t testing.TB, kind string, n int, f families) []*machine {
	t.Helper()
	hub := tunneltest.NewNamespace(t)
	tunneltest.In(t, hub, func() {
		bridge := &netlink.Bridge{LinkAttrs: tunneltest.Attrs("hub")}
		must(t, netlink.LinkAdd(bridge))
		must(t, netlink.LinkSetUp(bridge))
	})
	var list []*machine
	for i := range n {
		list = append(list, newMachine(t, hub, kind, i+1, f))
	}
	return list
}

func newMachine(t testing.TB, hub netns.NsHandle, kind string, number int, f families) *machine {
	t.Helper()
	program, err := os.Executable()
	must(t, err)
	address := netip.MustParsePrefix(fmt.Sprintf("172.29.1.%d/24", number))
	pods := netip.MustParsePrefix(fmt.Sprintf("10.1.%d.0/24", number))
	if f.underlay6 {
		address = netip.MustParsePrefix(fmt.Sprintf("fd29::%d/64", number))
	}
	if f.pods6 {
		pods = netip.MustParsePrefix(fmt.Sprintf("fd10:%d::/64", number))
	}
	m := &machine{t: t, number: number, space: tunneltest.NewNamespace(t)}
	m.row = identity.Tunnel{
		Cluster: "east", ClusterID: 1, Node: fmt.Sprint("node", number), Mode: identity.TunnelWireGuard,
		Address: address.Addr(), PodCIDRs: []netip.Prefix{pods}, MTU: 1390,
	}
	m.cfg = Config{
		StateDir: filepath.Join(t.TempDir(), "state"), Node: address.Addr(), Ports: [2]uint16{51871, 51872},
		Kind: kind, MTU: underlay.WireGuardMTU(1500, address.Addr()),
		Name:    fmt.Sprintf("wgt%d-%d-", os.Getpid()%100000, deviceNumber.Add(1)),
		Command: []string{program, serveArgument},
		Log:     slog.New(slog.NewTextHandler(tunneltest.Log{T: t}, nil)),
	}
	for slot := range m.cfg.Tunnel {
		m.cfg.Tunnel[slot] = m.row.TunnelAddress(uint8(slot))
	}
	tunneltest.In(t, hub, func() {
		link := &netlink.Veth{
			LinkAttrs: tunneltest.Attrs(fmt.Sprint("port", number)), PeerName: "eth0", PeerNamespace: netlink.NsFd(m.space),
		}
		must(t, netlink.LinkAdd(link))
		bridge, err := netlink.LinkByName("hub")
		must(t, err)
		must(t, netlink.LinkSetMaster(link, bridge))
		must(t, netlink.LinkSetUp(link))
	})
	m.in(func() {
		m.address(address)
		link, err := netlink.LinkByName("eth0")
		must(t, err)
		must(t, netlink.LinkSetUp(link))
	})
	tunneltest.AwaitReady(t, hub, m.space)
	t.Cleanup(func() {
		m.close()
		m.in(func() { must(t, RemoveWireGuard(context.Background(), m.cfg)) })
		if _, err := os.Stat(socketPath(m.cfg.deviceName(0))); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("a socket was left behind: %v", err)
		}
	})
	return m
}

func (m *machine) in(f func()) { m.t.Helper(); tunneltest.In(m.t, m.space, f) }

// address replaces the address of the machine's underlay link.
func (m *machine) address(p netip.Prefix) {
	m.t.Helper()
	link, err := netlink.LinkByName("eth0")
	must(m.t, err)
	old, err := netlink.AddrList(link, netlink.FAMILY_ALL)
	must(m.t, err)
	addr := &netlink.Addr{IPNet: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}}
	if p.Addr().Is6() {
		addr.Flags = unix.IFA_F_NODAD
	}
	must(m.t, sysctl.Set("ipv4/conf/eth0/promote_secondaries", "1")) // or deleting the old address deletes the new one
	must(m.t, netlink.AddrAdd(link, addr))
	for _, a := range old {
		must(m.t, netlink.AddrDel(link, &a))
	}
}

// open starts the machine's WireGuard, as an agent does.
func (m *machine) open() {
	m.t.Helper()
	var err error
	m.in(func() { m.wg, err = Open(context.Background(), m.cfg) })
	if err != nil {
		m.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	wg := m.wg
	go func() { done <- wg.Run(ctx) }()
	m.stop = func() {
		cancel()
		must(m.t, <-done)
		must(m.t, wg.Close())
	}
	m.row.Keys = m.wg.Keys()
}

// close stops it, as an exiting agent does.
func (m *machine) close() {
	if m.stop != nil {
		m.stop()
		m.stop = nil
	}
}

// connectAll configures each machine with the others as peers.
func connectAll(t *testing.T, list ...*machine) {
	t.Helper()
	for _, m := range list {
		for _, other := range list {
			if m != other {
				must(t, m.wg.Update(t.Context(), other.row))
			}
		}
	}
}

// tunnel returns the machine's tunnel address for a slot.
func (m *machine) tunnel(slot uint8) netip.Addr { return m.cfg.Tunnel[slot] }

// awaitSession waits until m has a session between its local slot and another
// machine's remote slot.
func (m *machine) awaitSession(other *machine, local, remote uint8) {
	m.t.Helper()
	deadline := time.After(tunneltest.Timeout)
	for {
		changed := m.wg.Changed()
		if m.wg.Shaken(other.row.NodeName(), local, remote) {
			return
		}
		select {
		case <-changed:
		case <-deadline:
			status, err := m.wg.Status()
			m.t.Fatalf("%s has no session with %s after %s: %+v %v",
				m.row.Node, other.row.Node, tunneltest.Timeout, status, err)
		}
	}
}

// socketAt opens a UDP socket at a machine's address.
func (m *machine) socketAt(a netip.Addr) *net.UDPConn {
	m.t.Helper()
	var conn *net.UDPConn
	err := port.Again(func() (err error) {
		m.in(func() { conn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 4789))) })
		return err
	})
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { conn.Close() })
	return conn
}

// awaitPacket sends from one machine's slot to another's until a packet arrives.
func awaitPacket(t *testing.T, from, to *machine, local, remote uint8) {
	t.Helper()
	a := from.socketAt(from.tunnel(local))
	b := to.socketAt(to.tunnel(remote))
	defer a.Close()
	defer b.Close()
	buffer := make([]byte, 100)
	for deadline := time.Now().Add(tunneltest.Timeout); time.Now().Before(deadline); {
		_, err := a.WriteToUDPAddrPort([]byte("hello"), netip.AddrPortFrom(to.tunnel(remote), 4789))
		if err != nil && !errors.Is(err, unix.EHOSTUNREACH) && !errors.Is(err, unix.ENETUNREACH) {
			t.Logf("sending: %v", err)
		}
		must(t, b.SetReadDeadline(time.Now().Add(20*time.Millisecond)))
		if n, source, err := b.ReadFromUDPAddrPort(buffer); err == nil {
			if string(buffer[:n]) != "hello" || source.Addr().Unmap() != from.tunnel(local) {
				t.Errorf("%q came from %s", buffer[:n], source)
			}
			return
		}
	}
	t.Fatalf("nothing gets from %s to %s within %s", from.row.Node, to.row.Node, tunneltest.Timeout)
}

func TestWireGuardHandshake(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		for name, f := range map[string]families{
			"IPv4": {}, "IPv6 underlay": {underlay6: true}, "IPv6 pods": {pods6: true}, "IPv6": {true, true},
		} {
			t.Run(name, func(t *testing.T) {
				list := machines(t, kind, 2, f)
				a := list[0]
				b := list[1]
				a.open()
				b.open()
				connectAll(t, a, b)
				a.awaitSession(b, 0, 0)
				b.awaitSession(a, 0, 0)
				awaitPacket(t, a, b, 0, 0)
				awaitPacket(t, b, a, 0, 0)
				status, err := a.wg.Status()
				must(t, err)
				if len(status.Devices) != 1 || status.Devices[0].Kind != kind || len(status.Peers) != 1 ||
					status.Peers[0].Keepalive != 0 || len(status.Problems) > 0 || len(status.Repairs) > 0 {
					t.Errorf("status is %+v", status)
				}
			})
		}
	})
}

// awaitSaved waits until the peers file satisfies a condition.
func (m *machine) awaitSaved(right func(peersState) bool) {
	m.t.Helper()
	path := filepath.Join(m.cfg.StateDir, peersName)
	for deadline := time.Now().Add(maxSaveDelay + 30*time.Second); ; time.Sleep(5 * time.Millisecond) {
		data, err := os.ReadFile(path)
		if state, e := decodePeers(data); err == nil && e == nil && right(state) {
			return
		}
		if time.Now().After(deadline) {
			m.t.Fatalf("the peers are not in %s: %v", path, err)
		}
	}
}

// A restart finds peers that were added seconds ago, even if the disk stalled
// earlier.
func TestPeersAreSavedSoonAfterASlowWrite(t *testing.T) {
	for took, want := range map[time.Duration]time.Duration{
		time.Millisecond:      200 * time.Millisecond,
		50 * time.Millisecond: time.Second,
		30 * time.Second:      10 * time.Second,
	} {
		file := &peersFile{took: took}
		now := time.Now()
		file.markDirty(now)
		if file.due.Sub(now) != want {
			t.Errorf("after a write of %s the next waits for %s, want %s", took, file.due.Sub(now), want)
		}
	}
}

// removeDevice deletes a slot's device, as an operator might.
func (m *machine) removeDevice(slot uint8) {
	m.t.Helper()
	name := m.cfg.deviceName(slot)
	var err error
	m.in(func() {
		var link netlink.Link
		if link, err = netlink.LinkByName(name); err == nil {
			err = netlink.LinkDel(link)
		}
	})
	if err != nil {
		m.t.Fatal(err)
	}
}

// hasPeers reports whether the file lists any peers.
func hasPeers(s peersState) bool { return len(s.Nodes) > 0 }
