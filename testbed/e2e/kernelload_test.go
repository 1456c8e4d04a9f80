package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// floodThreads each send as fast as they can. Together they get more CPU time than
// WireGuard's workers, and their buffers hold more than its queue of 1,024 packets.
const floodThreads, floodTime = 8, 6 * time.Second

// Probes share WireGuard's queues with the pods' packets. A flood that overflows
// them must not make a live node count as unreachable.
func TestFloodCausesNoFailover(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := apartWith(t, testbed.Options{})
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	m.connect("east", "west")
	m.talk(east, west)
	m.talk(west, east)
	path := m.pathBetween(east, west)
	logged := m.unreachableReports()

	sent, arrived := path.flood()
	t.Logf("%d of %d datagrams arrived", arrived, sent)
	if arrived > sent*9/10 {
		t.Error("the flood has not overloaded the tunnel")
	}
	if now := m.unreachableReports(); now != logged {
		t.Errorf("the agents found a node unreachable %d times", now-logged)
	}
	m.talk(east, west)
}

// flood sends datagrams that get no response, and returns how many reached the other pod.
func (p podPath) flood() (sent, arrived uint64) {
	var sink net.PacketConn
	p.m.inject(host.InNS(p.to, func() (err error) {
		sink, err = net.ListenPacket("udp4", fmt.Sprint(":", costPort))
		return err
	}))
	defer sink.Close()
	before := p.received()

	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(floodThreads + 2))
	var senders sync.WaitGroup
	var total atomic.Uint64
	for range floodThreads {
		conn, err := p.m.bed.Internals().DialIn(p.m.Context(), p.from, "udp", netip.AddrPortFrom(p.at, costPort).String())
		p.m.inject(err)
		defer conn.Close()
		raw, err := conn.(*net.UDPConn).SyscallConn()
		p.m.inject(err)
		p.m.inject(raw.Control(func(fd uintptr) {
			p.m.inject(unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 8<<20))
		}))

		p.m.inject(conn.SetDeadline(time.Now().Add(floodTime)))
		senders.Go(func() {
			for datagram := make([]byte, 1300); ; total.Add(1) {
				if _, err := conn.Write(datagram); errors.Is(err, os.ErrDeadlineExceeded) {
					return
				}
			}
		})
	}
	senders.Wait()
	return total.Load(), p.received() - before
}

// received returns the number of packets that the second pod has received.
func (p podPath) received() (packets uint64) {
	p.m.inject(host.WithHandle(p.to, func(h *netlink.Handle) error {
		link, err := h.LinkByName("eth0")
		if err == nil {
			packets = link.Attrs().Statistics.RxPackets
		}
		return err
	}))
	return packets
}

// unreachableReports counts how often the two agents have stopped using a node's backends.
func (m *mesh) unreachableReports() (n int) {
	for _, cluster := range []string{"east", "west"} {
		log, err := os.ReadFile(m.bed.AgentLog(cluster, "node1"))
		m.inject(err)
		n += bytes.Count(log, []byte("nodes do not respond through the tunnel"))
	}
	return n
}

const deadPeers = 500

// The kernel retries a handshake under the lock that a new pod needs too.
func TestPodsStartBesideDeadPeers(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Measures(t)
	testenv.Bed(t)
	requireKernelWireGuard(t)
	m := apartWith(t, testbed.Options{})
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	m.connect("east", "west")
	m.talk(east, west)

	without := m.podStartTime("early", m.pathBetween(east, west))
	t.Log("without dead peers, a pod starts in", without)
	m.addDeadNodes("west", deadPeers)
	m.eventually("east has the dead peers", func() string {
		state := askAgent(m, "east/node1", func(c *api.Client) (*api.Encryption, error) { return c.Encryption(m.Context()) })
		tried := 0
		for _, n := range state.Nodes {
			if n.Transmitted > 0 { // A retry resets the counter.
				tried++
			}
		}
		if len(state.Nodes) < deadPeers || tried < deadPeers/2 {
			return fmt.Sprintf("it has tried a handshake with %d of %d", tried, len(state.Nodes))
		}
		return ""
	})

	t.Log("east has the dead peers")
	with := m.podStartTime("late", m.pathBetween(east, west))
	promise(t, "a pod's start with 500 dead peers, relative to none", "at most 2",
		fmt.Sprintf("%.2f (%v and %v)", float64(with)/float64(without), with, without), with <= 2*without)
}

// podStartTime returns the mean time to start a pod in east, while a stream keeps
// WireGuard's queues busy.
func (m *mesh) podStartTime(name string, busy podPath) time.Duration {
	const pods = 6
	client, server := busy.connect()
	defer client.Close()
	defer server.Close()
	go io.Copy(io.Discard, server)
	go sendForever(client)

	began := time.Now()
	for i := range pods {
		m.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: fmt.Sprint(name, i), Command: []string{"sleep", "1000"}})
	}
	return time.Since(began) / pods
}

// addDeadNodes registers nodes with WireGuard keys in a cluster's etcd. Their addresses
// are on the underlay, where nothing has them.
func (m *mesh) addDeadNodes(cluster string, n int) {
	store := m.store(cluster)
	entry, err := store.Get(m.Context(), identity.NodeKey(cluster, "node1"))
	m.inject(err)
	node, err := identity.DecodeNode(entry.Key, entry.Value)
	m.inject(err)

	for i := range n {
		node.Name = fmt.Sprint("dead", i)
		node.Instance = fmt.Sprint("dead", i)
		node.Address = netip.AddrFrom4([4]byte{172, 29, byte(100 + i/200), byte(10 + i%200)})
		node.PodCIDRs = []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(node.ClusterID), byte(100 + i/4), byte(i % 4 * 64)}), 26)}
		node.GossipKey = nil
		private, err := wgtypes.GeneratePrivateKey()
		m.inject(err)
		node.TunnelKeys[0].Key = identity.WireGuardKey(private.PublicKey())
		m.inject(store.Put(m.Context(), identity.NodeKey(cluster, node.Name), identity.EncodeNode(node)))
	}
}
