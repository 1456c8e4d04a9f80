package datapath_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"net"
	"os/exec"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	tunnelhost "causeway/tunnel/host"
	tunnelvxlan "causeway/tunnel/vxlan"
)

// doubtingNode is a chained node whose agent does not vouch for its entries. Its Service's only
// backend is on another node of the cluster, behind the primary plugin's network.
type doubtingNode struct {
	*node
	there          *node
	client, server *pod
	moves          *datapath.Moves
}

type pluginNetwork struct {
	options
	// connect replaces the routes over the uplinks.
	connect      func(t *testing.T, nodes [2]*node)
	besideCilium bool
}

func newDoubtingNode(t *testing.T, network pluginNetwork) doubtingNode {
	network.chained = true
	network.outside = true
	m := newMesh(t, network.options, 1, 1)
	d := doubtingNode{node: m.nodes[0], there: m.nodes[1]}
	if network.besideCilium {
		d.config.BesideCilium = true
		d.restart()
	}

	d.client, d.server = d.addChainedPod(300), d.there.addChainedPod(cart)
	m.learnRanges()
	for i, n := range m.nodes {
		must(t, n.routes.Delete(t.Context(), n.tunnelTo(m.nodes[1-i])))
		n.ns.do(t, func() {
			sysctl(t, "net/ipv6/conf/all/forwarding", "1")
			must(t, tunnelhost.PrepareForProxies(n.device, n.row.HasIPv6()))
		})
	}
	if network.connect != nil {
		network.connect(t, [2]*node(m.nodes))
	} else {
		m.routeAsPlugin(m.nodes...)
	}

	d.openShopAt(t, d.server)
	d.moves = d.openMoves()
	must(t, d.moves.Vouch(0))
	return d
}

// connectByVXLAN gives two nodes an overlay like Flannel's.
func connectByVXLAN(t *testing.T, nodes [2]*node) {
	for i, n := range nodes {
		other := nodes[1-i].row
		own := n.row.PodCIDRs[0].Addr().String()
		gateway := other.PodCIDRs[0].Addr().String()
		n.ns.command(t, "ip", "link", "add", "plugin-vx", "up", "type", "vxlan", "id", "1", "dstport", "8472",
			"remote", other.Address.String())
		n.ns.command(t, "ip", "address", "add", own+"/32", "dev", "plugin-vx")
		n.ns.command(t, "ip", "route", "add", other.PodCIDRs[0].String(), "via", gateway, "dev", "plugin-vx", "onlink")
		n.ns.do(t, func() {
			_, err := n.dp.ServeLinks()
			must(t, err)
		})
	}
}

// tunnelBytes counts what the node has sent into Causeway's tunnel.
func (n *node) tunnelBytes(t *testing.T) (bytes uint64) {
	n.ns.do(t, func() {
		link, err := netlink.LinkByName(tunnelvxlan.DefaultName)
		must(t, err)
		bytes = link.Attrs().Statistics.TxBytes
	})
	return bytes
}

// forget makes the node's next packet for the backend ask again.
func (d doubtingNode) forget(t *testing.T) { must(t, d.dp.ForgetNotes()) }

func eachPluginNetwork(t *testing.T, test func(t *testing.T, d doubtingNode)) {
	for name, network := range variants(t, map[string]pluginNetwork{
		"routed":        {},
		"IPv6":          {options: allIPv6},
		"clsact":        {options: options{clsact: true}},
		"VXLAN":         {connect: connectByVXLAN},
		"WireGuard":     {connect: connectByWireGuard},
		"beside Cilium": {besideCilium: true},
	}, "routed") {
		t.Run(name, func(t *testing.T) {
			testenv.Tools(t, "ip")
			test(t, newDoubtingNode(t, network))
		})
	}
}

// The client's node misses every announcement, as when it is cut off.
func TestChainedBackendIsConfirmedByItsNode(t *testing.T) {
	eachPluginNetwork(t, func(t *testing.T, d doubtingNode) {
		backend := d.server.echoAt(t, 7080)

		// Until the process joins the cgroup, its packets are translated as a sandbox's are.
		sandboxed := d.client.ns.mustDial(t, "udp", d.shop())
		d.join()
		sockets := map[string]net.Conn{
			"a sandbox":             sandboxed,
			"a connected socket":    d.client.ns.mustDial(t, "udp", d.shop()),
			"an unconnected socket": unconnected{d.client.inbox(5000).conn, d.shop()},
			"a host process":        d.ns.mustDial(t, "udp", d.shop()),
		}
		if d.config.BesideCilium { // Cilium balances a sandbox's packets within the cluster.
			delete(sockets, "a sandbox")
		}
		dialers := map[string]dialer{
			"a pod":          d.client.ns.dialer(t, "tcp", d.shop()),
			"a host process": d.ns.dialer(t, "tcp", d.shop()),
		}

		d.testNothingIsLost(t, sockets, dialers)

		d.forget(t)
		d.server.unplug(t)
		d.there.refuses(t, "a pod that ends without its agent", datapath.DropNoEndpoint, dialers["a pod"])

		d.there.ns.do(t, func() { must(t, d.there.dp.Endpoints().Delete(t.Context(), d.server.row)) })
		stranger := d.server.successor(t)
		stranger.echoAt(t, 7080)
		d.there.refuses(t, "a pod, to the next pod", datapath.DropMoved, dialers["a pod"])
		d.there.refuses(t, "a host process, to the next pod", datapath.DropMoved, dialers["a host process"])
		for who, conn := range sockets {
			must(t, conn.SetDeadline(time.Time{}))
			d.there.dropsDatagram(t, who, conn)
		}

		// A connection to the pod's own IP reaches whichever pod has it.
		wantReply(t, "from the new pod to the client", stranger.ns.mustDial(t, "udp", d.client.echo()))
		exchange(t, d.client.ns.mustDial(t, "tcp", backend), 1000)
	})
}

// testNothingIsLost sends each kind of first packet to a backend that is still there.
func (d doubtingNode) testNothingIsLost(t *testing.T, sockets map[string]net.Conn, dialers map[string]dialer) {
	// A pod's first packet may otherwise wait for its gateway's MAC.
	exchange(t, sockets["a connected socket"], 1)

	for who, conn := range sockets {
		for _, size := range []int{1, 216, 217, 1301, 4000} {
			d.forget(t)
			packets := d.tunnelPackets(t)
			bytes := d.tunnelBytes(t)
			must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
			exchange(t, conn, size)

			// The tunnel is unencrypted, which the plugin's network may not be.
			const headers = 100
			packets = d.tunnelPackets(t) - packets
			bytes = d.tunnelBytes(t) - bytes
			if packets != 1 || bytes > headers {
				t.Errorf("%s, %d bytes: %d packets with %d bytes took the tunnel, want only the headers", who, size, packets, bytes)
			}
		}
	}

	for who, dial := range dialers {
		d.forget(t)
		before := d.there.tunnelPackets(t)
		conn, err := dial(packetTimeout)
		if err != nil {
			t.Fatalf("%s: %v", who, err)
		}
		exchangeAndClose(t, conn, 1<<16)
		if d.there.tunnelPackets(t) == before {
			t.Errorf("%s has connected without a confirmation", who)
		}
	}

	if dropped := unwantedDrops(d.node, d.there); len(dropped) > 0 {
		t.Errorf("dropped: %v", dropped)
	}
}

// QUIC libraries send with UDP_SEGMENT.
func TestBatchWaitsForItsConfirmation(t *testing.T) {
	eachPluginNetwork(t, func(t *testing.T, d doubtingNode) {
		// No wire lies between these nodes, so each datagram arrives in a buffer of its batch's size.
		backend := d.server.ns.boundTo(t, "udp", 7080).with(t, unix.SO_RCVBUFFORCE, 16<<20)
		d.join()

		for who, ns := range map[string]namespace{"a pod": d.client.ns, "a host process": d.ns} {
			conn := ns.mustDial(t, "udp", d.shop()).(*net.UDPConn)

			// The first datagram may wait for its gateway's MAC.
			for _, batch := range []struct{ each, total int }{{1, 1}, {3, 10}, {216, 432}, {1200, 48_001}, {100, 6400}} {
				d.forget(t)
				sent := make([]byte, batch.total)
				_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
				missing := slices.Collect(slices.Chunk(sent, batch.each))
				sendBatch(t, conn, sent, batch.each)

				must(t, backend.SetReadDeadline(time.Now().Add(packetTimeout)))
				for buf := make([]byte, 2000); len(missing) > 0; {
					size, err := backend.Read(buf)
					i := slices.IndexFunc(missing, func(datagram []byte) bool { return bytes.Equal(datagram, buf[:size]) })
					if err != nil || i < 0 {
						t.Fatalf("%s, %+v: got %d bytes that were not sent while %d datagrams are missing: %v",
							who, batch, size, len(missing), err)
					}
					missing = slices.Delete(missing, i, i+1)
				}
			}
		}
	})
}

func sendBatch(t *testing.T, conn *net.UDPConn, payload []byte, each int) {
	raw, err := conn.SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) { must(t, unix.SetsockoptInt(int(fd), unix.SOL_UDP, unix.UDP_SEGMENT, each)) }))

	_, err = conn.Write(payload)
	must(t, err)
}

func TestCurrentNodeNeedsNoConfirmation(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	d := newDoubtingNode(t, pluginNetwork{})
	d.server.echoAt(t, 7080)
	d.join()

	for state, declare := range map[string]func() error{
		"while its agent vouches": func() error { return d.moves.Vouch(time.Hour) },
		"during an uninstall": func() error {
			departure, err := datapath.OpenDeparture(d.config.PinDir, d.cgroups)
			if err != nil {
				return err
			}
			defer departure.Close()
			return departure.EndConfirmations()
		},
		"beside a node of 0.6.0": d.moves.EndConfirmations,
	} {
		must(t, d.moves.Vouch(0))
		must(t, declare())
		before := d.tunnelPackets(t)
		d.client.ns.reach(t, d.shop())
		d.ns.reach(t, d.shop())
		if n := d.tunnelPackets(t) - before; n > 0 {
			t.Errorf("%s, %d packets took the tunnel", state, n)
		}
	}
}

func TestNodeWithoutAnAgentHearsOfARollback(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	d := newDoubtingNode(t, pluginNetwork{})
	d.server.echoAt(t, 7080)
	d.join()

	must(t, d.there.openMoves().AnnounceRollback06(d.row.PodSide()))
	testenv.Eventually(t, "the node asks no more", func() bool {
		d.forget(t)
		before := d.tunnelPackets(t)
		d.client.ns.reach(t, d.shop())
		return d.tunnelPackets(t) == before
	})
}

// The node is current, but the socket has chosen its backend before the IP passed to another pod.
func TestHostsRepeatedSYNReachesNoOtherPod(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "nft")
	d := newDoubtingNode(t, pluginNetwork{})
	must(t, d.moves.Vouch(time.Hour))
	d.join()

	d.there.ns.command(t, "nft", "table inet lossy { chain in { type filter hook prerouting priority 0; tcp dport 7080 counter drop; }; }")
	result := make(chan error)
	go func() {
		_, err := d.ns.dial(t, "tcp", d.shop())
		result <- err
	}()
	testenv.Eventually(t, "the first SYN is lost", func() bool {
		var table []byte
		d.there.ns.do(t, func() { table, _ = exec.Command("nft", "list table inet lossy").Output() })
		return regexp.MustCompile(`packets [1-9]`).Match(table)
	})

	d.server.remove(t)
	d.server.successor(t).serve().publishTo(d.node)
	d.there.ns.command(t, "nft", "delete table inet lossy")
	if err := <-result; !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("got %v, want a refusal", err)
	}
}

// The refusal comes from the tunnel, although the SYN was bound for the plugin's network.
func TestUnconfirmedSYNMoves(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	d := newDoubtingNode(t, pluginNetwork{})
	d.server.remove(t)
	d.server.successor(t).serve()

	survivor := d.there.addChainedPod(cart).serve()
	must(t, d.dp.Targets().Update(t.Context(), d.shopTarget(survivor, l4.TCP)))
	d.join()

	for d.there.drops(datapath.DropMoved) < 3 && !t.Failed() {
		if got := d.client.ns.ask(t, d.shop()); got != survivor.addr().String() {
			t.Fatalf("got a response from %s, want %s", got, survivor.addr())
		}
	}
}
