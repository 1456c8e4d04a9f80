package datapath_test

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/policy"
)

// No agent tends these tests' tables unless they call tend or tableUsage.

const smallTable = 256

func (n *node) limitConnections(limit int) {
	n.config.MapSizes.Connections = limit
	n.restart()
}

func (n *node) tend(later time.Duration) {
	n.ns.do(n.mesh.t, func() { must(n.mesh.t, n.dp.TendConnections(later)) })
}

func (n *node) tableUsage(name string) datapath.Usage {
	n.tend(0)
	for _, u := range n.dp.Connections() {
		if u.Name == name {
			return u
		}
	}
	n.mesh.t.Fatalf("%s is not among %+v", name, n.dp.Connections())
	return datapath.Usage{}
}

func (n *node) wantOpen(name string, want int) {
	n.mesh.t.Helper()
	testenv.Eventually(n.mesh.t, name+" counts the open connections", func() bool { return n.tableUsage(name).Used == want })
}

// wantBounded checks a table's maps, which would evict or reject if they were allowed to fill.
func (n *node) wantBounded(name string, most int) {
	t := n.mesh.t.(*testing.T)
	t.Helper()
	var key, value []byte
	entries := 0
	table := map[string]string{"nat": "conn_more_nat", "policy_conns": "conn_more_policy"}[name]
	segments, _ := filepath.Glob(filepath.Join(n.config.PinDir, "programs/connections", table+"?"))
	if table == "" {
		segments = []string{filepath.Join(n.config.PinDir, name)}
	}
	if len(segments) == 0 {
		t.Fatalf("%s has no map", name)
	}
	for _, path := range segments {
		for all := n.pinned(t, strings.TrimPrefix(path, n.config.PinDir+"/")).Iterate(); all.Next(&key, &value); {
			entries++
		}
	}
	if entries > most {
		t.Errorf("%s has %d entries, want at most %d", name, entries, most)
	}
}

// allowAll gives a pod a policy, so that its connections are tracked.
func (p *pod) allowAll() *pod {
	p.enforce(policy.Egress, policy.Rule{Peers: []policy.Peer{{Any: true}}})
	return p
}

// churnPorts numbers the UDP source ports. One that came again would look like a stream.
var churnPorts atomic.Uint32

// churn makes connections to serveIdentify that are closed, reset, or datagrams.
func (n namespace) churn(t *testing.T, to netip.AddrPort, count int) {
	t.Helper()
	n.do(t, func() {
		for i := 0; i < count && !t.Failed(); i++ {
			network := "tcp"
			dialer := net.Dialer{Timeout: packetTimeout}
			if i%3 == 2 {
				network, dialer.LocalAddr = "udp", &net.UDPAddr{Port: 10_000 + int(churnPorts.Add(1)%20_000)}
			}
			conn, err := dialer.Dial(network, to.String())
			if err != nil {
				t.Errorf("connection %d: %v", i, err)
				return
			}
			conn.SetDeadline(time.Now().Add(packetTimeout))
			switch i % 3 {
			case 0:
				conn.(*net.TCPConn).CloseWrite()
				_, err = io.Copy(io.Discard, conn)
			case 1:
				conn.(*net.TCPConn).SetLinger(0)
				_, err = readServedBy(conn)
			case 2:
				conn.Write([]byte("?"))
				_, err = readServedBy(conn)
			}
			must(t, errors.Join(err, conn.Close()))
		}
	})
}

// hoard opens up to most connections. They must succeed or be refused at once.
func (n namespace) hoard(t *testing.T, to netip.AddrPort, most int) (conns []net.Conn) {
	t.Helper()
	n.do(t, func() {
		for len(conns) < most {
			conn, err := net.DialTimeout("tcp", to.String(), packetTimeout)
			if err == nil {
				t.Cleanup(func() { conn.Close() })
				conn.SetDeadline(time.Now().Add(packetTimeout))
				_, err = readServedBy(conn)
			}
			if err != nil {
				if !errors.Is(err, unix.ECONNREFUSED) {
					t.Errorf("connection %d: %v, want it refused", len(conns), err)
				}
				return
			}
			conns = append(conns, conn)
		}
	})
	return conns
}

func wantAlive(t *testing.T, conns ...net.Conn) {
	t.Helper()
	for _, conn := range conns {
		must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
		exchange(t, conn, 10)
	}
}

func closeAll(conns []net.Conn) {
	for _, conn := range conns {
		conn.Close()
	}
}

func TestDualStackPodHasOneShare(t *testing.T) {
	t.Parallel()
	n := newMesh(t, options{ranges: []int{4, 6}}, 1).nodes[0]
	n.limitConnections(smallTable)
	server := n.addPod(300)
	client := n.addPod(301).allowAll()
	held := 0
	for _, ip := range server.row.Addresses() {
		at := netip.AddrPortFrom(ip, 7080)
		server.ns.do(t, func() { serveIdentifyOn(t, at) })
		held += len(client.ns.hoard(t, at, smallTable/2))
	}
	if u := n.tableUsage("policy-connections"); held > smallTable*4/5 || u.HeaviestUsed != held {
		t.Errorf("the pod got %d of %d connections, and the usage is %+v", held, smallTable, u)
	}
}

// Each path has a busy and a quiet client, whose connections are in a table of one node.
func TestConnectionTablesProtectOpenConnections(t *testing.T) {
	t.Parallel()
	for name, opts := range variants(t, map[string]options{"IPv4": {}, "IPv6": allIPv6}, "IPv4") {
		t.Run(name, func(t *testing.T) {
			m := newOutsideMesh(t, opts, 1, 1)
			n := m.nodes[0]
			far := m.nodes[1]
			n.limitConnections(smallTable)
			server := far.addPod(300).serveIdentify()
			guarded := n.addPod(300).serveIdentify().allowAll()
			n.openOutside(n.nodePort(), false, server)
			remote := far.addPod(301).client()
			other := far.addPod(302).client()
			confined := n.addPod(303).allowAll().client()
			alsoConfined := n.addPod(304).allowAll().client()
			for _, path := range []struct {
				name, table string
				busy, quiet externalHost
				to          netip.AddrPort
			}{
				{"node port", "nat", newClient(t, m), other, n.nodePort()},
				{"node port through the tunnel", "nat", remote, other, n.nodePort()},
				{"cluster IP", "nat", n.addPod(301).client(), n.addPod(302).client(), n.openService(80, nil, server.addr())},
				{"egress", "policy", confined, alsoConfined, netip.AddrPortFrom(server.addr(), 7080)},
				{"ingress", "policy", remote, other, netip.AddrPortFrom(guarded.addr(), 7080)},
			} {
				t.Log(path.name)
				resource := path.table + "-connections"
				before := n.tableUsage(resource).Lost
				idle := path.quiet.ns.hoard(t, path.to, 5)
				flow, datagrams := path.quiet.ask(t, "udp", path.to)
				defer datagrams.Close()
				path.busy.ns.churn(t, path.to, 4*smallTable)
				n.wantBounded("nat", 2*smallTable+10)
				n.wantBounded("policy_conns", smallTable)
				n.wantOpen(resource, 5)

				hoard := path.busy.ns.hoard(t, path.to, smallTable)
				if len(hoard) < smallTable*2/5 || len(hoard) > smallTable*4/5 {
					t.Errorf("one client got %d of %d connections", len(hoard), smallTable)
				}
				if u := n.tableUsage(resource); u.Lost != before+1 || u.Heaviest != path.busy.addr ||
					u.HeaviestUsed != len(hoard) || u.Capacity != smallTable {
					t.Errorf("the usage is %+v, want one more rejection, and %d at %s", u, len(hoard), path.busy.addr)
				}
				idle = append(idle, path.quiet.ns.hoard(t, path.to, 20)...)
				if len(idle) != 25 {
					t.Errorf("its neighbor got %d of 25 connections", len(idle))
				}
				if again := path.quiet.again(t, datagrams); again != flow {
					t.Errorf("a quiet UDP flow has changed from %v to %v", flow, again)
				}
				wantAlive(t, append(idle, hoard...)...)
				closeAll(append(idle, hoard...))
				testenv.Eventually(t, "all have ended", func() bool {
					n.tend(4 * time.Minute)
					return n.tableUsage(resource).Used == 0
				})
			}
			if got := n.drops(datapath.DropTableFull); got != 5 {
				t.Errorf("%d packets were dropped for a full table, want 5", got)
			}
		})
	}
}

func TestConnectionTimeouts(t *testing.T) {
	t.Parallel()
	m := newOutsideMesh(t, options{}, 1)
	n := m.nodes[0]
	external := newClient(t, m)
	client := n.addPod(300)
	server := n.addPod(301).serveIdentify().allowAll()
	at := n.openService(80, nil, server.addr())
	virtual := netip.MustParseAddrPort("203.0.113.1:80")
	must(t, n.dp.SetBlackholes([]netip.Prefix{single(at.Addr())}))
	n.openOutside(virtual, false, server)
	external.route(t, virtual.Addr(), n.row.Address)
	idle := append(client.ns.hoard(t, at, 2), external.ns.hoard(t, virtual, 2)...)
	client.ns.churn(t, at, 30)
	n.tend(23 * time.Hour)
	n.wantBounded("nat", 2*len(idle))
	n.wantBounded("policy_conns", len(idle))
	wantAlive(t, idle...)
	n.tend(25 * time.Hour)
	n.wantBounded("nat", 0)
	n.wantBounded("policy_conns", 0)
	for _, conn := range idle {
		// A delayed ACK may have drawn the reset already, and only the first call after it reports it.
		_, err := conn.Write([]byte("?"))
		if err == nil {
			_, err = conn.Read(make([]byte, 1))
		}
		if !errors.Is(err, unix.ECONNRESET) {
			t.Fatalf("an expired connection to %s: %v, want a reset", conn.RemoteAddr(), err)
		}
	}
}

// Pinned entries may have no ledger, as after upgrade.
func TestConnectionsAreAdoptedBeyondALowerLimit(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	n := newMesh(t, options{}, 1).nodes[0]
	client := n.addPod(300).allowAll()
	neighbor := n.addPod(301).allowAll()
	at := n.openService(80, nil, n.addPod(302).serveIdentify().addr())
	idle := client.ns.hoard(t, at, 2*smallTable)
	n.config.MapSizes.Connections = smallTable
	must(t, os.Remove(filepath.Join(n.config.PinDir, "programs/connections/conn_ledgers")))
	n.upgrade()
	n.wantOpen("nat-connections", 2*smallTable)
	n.wantOpen("policy-connections", 2*smallTable)
	neighbor.ns.churn(t, at, 2*smallTable)
	wantAlive(t, idle...)
}

func TestConnectionTablesGrowAndShrink(t *testing.T) {
	t.Parallel()
	n := newMesh(t, options{}, 1).nodes[0]
	n.limitConnections(100_000)
	client := n.addPod(300).allowAll()
	at := n.openService(80, nil, n.addPod(301).serveIdentify().addr())
	must(t, n.dp.ShrinkFirstSegments(smallTable))
	tablesWith := func(segment string) int {
		pins, _ := filepath.Glob(filepath.Join(n.config.PinDir, "programs/connections/conn_more_*"+segment))
		return len(pins)
	}
	extensions := func() int { return tablesWith("1") }
	client.ns.churn(t, at, smallTable)
	n.tend(0)
	if tablesWith("0") != 0 {
		t.Error("finished connections have made a table grow")
	}
	conns := client.ns.hoard(t, at, smallTable/3)
	n.tend(0)
	conns = append(conns, client.ns.hoard(t, at, 2*smallTable)...)
	if len(conns) < 2*smallTable || tablesWith("0") != 2 || extensions() != 2 {
		t.Fatalf("%d connections fit, in %d first segments and %d extensions", len(conns), tablesWith("0"), extensions())
	}
	n.tend(0) // The first connections move to the extension's ledger.
	client.ns.churn(t, at, smallTable)
	view := n.dp.Policies().View()
	onThread(func() { // as a proxy that has dropped root
		unix.RawSyscall(unix.SYS_SETRESUID, 65534, 65534, 0)
		defer unix.RawSyscall(unix.SYS_SETRESUID, 0, 0, 0)
		if found, err := view.CountConnections(); found < len(conns) {
			t.Errorf("without root, the view finds %d of %d connections: %v", found, len(conns), err)
		}
	})

	n.limitConnections(smallTable)
	n.wantOpen("nat-connections", len(conns))
	n.wantOpen("policy-connections", len(conns))
	// Those from before the growth have stayed in the extension.
	if got := n.tableUsage("nat-connections").Extended; got < len(conns)-smallTable || got > len(conns)-smallTable/8 {
		t.Errorf("%d of %d connections count as beyond the first %d slots", got, len(conns), smallTable)
	}
	wantAlive(t, conns...)
	closeAll(conns)
	testenv.Eventually(t, "the extensions are freed", func() bool {
		n.tend(4 * time.Minute)
		return extensions() == 0
	})
	client.ns.churn(t, at, 30)
}

func TestUnusedConnectionPinsAreRemoved(t *testing.T) {
	t.Parallel()
	n := newMesh(t, options{}, 1).nodes[0]
	client := n.addPod(300).allowAll()
	open := client.ns.hoard(t, n.openService(80, nil, n.addPod(301).serveIdentify().addr()), 1)
	dir := filepath.Join(n.config.PinDir, "programs", "connections")
	before, _ := filepath.Glob(filepath.Join(dir, "*"))

	for _, name := range []string{"conn_limits", "conn_ports"} {
		stale, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 4, MaxEntries: 1})
		must(t, err)
		must(t, stale.Pin(filepath.Join(dir, name)))
		must(t, stale.Close())
	}
	n.restart()

	if after, _ := filepath.Glob(filepath.Join(dir, "*")); !slices.Equal(after, before) {
		t.Errorf("the pins are %q, want %q", after, before)
	}
	wantAlive(t, open...)
}
