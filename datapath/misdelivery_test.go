package datapath_test

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

// The identities of a Service's pod, and of the next pod at its address.
const (
	cart    = 500
	billing = 600
)

// unplug deletes a pod's interface, which its agent does not notice.
func (p *pod) unplug(t *testing.T) {
	p.node.ns.do(t, func() { must(t, netlink.LinkDel(&netlink.Veth{Index: p.row.IfIndex})) })
}

// remove deletes a pod. No address map learns of that.
func (p *pod) remove(t *testing.T) {
	p.node.ns.do(t, func() { must(t, p.node.dp.Endpoints().Delete(t.Context(), p.row)) })
	p.unplug(t)
}

// successor starts a pod with another identity at the address of the node's last one, which
// must be removed. No address map learns of that.
func (p *pod) successor(t *testing.T) *pod {
	n := p.node
	n.pods = n.pods[:len(n.pods)-1]
	next := n.addAnyPod(billing)
	for _, other := range n.mesh.nodes {
		p.publishTo(other)
	}
	return next
}

// openShopAt makes a pod the only backend of the node's Service, at the address by which the
// node knows it.
func (n *node) openShopAt(t *testing.T, p *pod) (backend netip.AddrPort) {
	backend = netip.AddrPortFrom(n.aliasesOf(p.node).Local(p.addr()), 7080)
	n.openShop(lb.AffinityNone)
	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		target := n.shopTarget(p, protocol)
		target.Address = backend.Addr()
		must(t, n.dp.Targets().Update(t.Context(), target))
	}
	return backend
}

// refuses expects a connection to be reset, and the node to count its SYN.
func (n *node) refuses(t *testing.T, what, reason string, dial dialer) {
	t.Helper()
	before := n.drops(reason)
	conn, err := dial(packetTimeout)
	if err == nil {
		conn.Close()
	}
	if !errors.Is(err, unix.ECONNREFUSED) || n.drops(reason) == before {
		t.Errorf("%s: got %v, want a refusal that is counted as %q; dropped: %v", what, err, reason, unwantedDrops(n.mesh.nodes...))
	}
}

// dropsDatagram expects the node to keep a socket's datagram from the pod at its address.
func (n *node) dropsDatagram(t *testing.T, what string, conn net.Conn) {
	t.Helper()
	before := n.drops(datapath.DropMoved)
	_, err := conn.Write([]byte("?"))
	must(t, err)
	testenv.Eventually(t, what+": the datagram is dropped", func() bool { return n.drops(datapath.DropMoved) > before })
}

// wantReply expects a response to a datagram.
func wantReply(t *testing.T, what string, conn net.Conn) {
	t.Helper()
	must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
	_, err := conn.Write([]byte("?"))
	must(t, err)
	if _, err := conn.Read(make([]byte, 256)); err != nil {
		t.Errorf("%s: %v", what, err)
	}
}

// unconnected names its peer in each datagram.
type unconnected struct {
	*net.UDPConn
	to netip.AddrPort
}

func (u unconnected) Write(b []byte) (int, error) { return u.WriteToUDPAddrPort(b, u.to) }

// The client's node learns nothing after the first pod has started.
func TestStaleBackendReachesNoOtherPod(t *testing.T) {
	for name, c := range variants(t, map[string]struct {
		options
		cluster identity.ClusterID
	}{
		"IPv4":    {options{}, 2},
		"IPv6":    {allIPv6, 2},
		"aliases": {options{sameRanges: true}, 2},
		"chained": {options{chained: true}, 2},
		"native":  {options{native: true, outside: true}, 1},
	}, "IPv4", "chained") {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, c.options, 1, c.cluster)
			m.learnRanges()
			here := m.nodes[0]
			there := m.nodes[1]
			client := here.addAnyPod(300)
			server := there.addAnyPod(cart).serve()
			backend := here.openShopAt(t, server)
			if c.native {
				client.sendNatively(t, there)
				server.sendNatively(t, here)
			}

			// Until the process joins the cgroup, its packets are translated as a sandbox's are.
			sandboxed := client.ns.mustDial(t, "udp", here.shop())
			here.join()
			sockets := map[string]net.Conn{
				"a sandbox":             sandboxed,
				"a connected socket":    client.ns.mustDial(t, "udp", here.shop()),
				"an unconnected socket": unconnected{client.inbox(5000).conn, here.shop()},
				"a host process":        here.ns.mustDial(t, "udp", here.shop()),
			}
			dialers := map[string]dialer{
				"a pod":          client.ns.dialer(t, "tcp", here.shop()),
				"a host process": here.ns.dialer(t, "tcp", here.shop()),
			}
			if !c.chained {
				here.proxied()
				podCIDR := here.podRange()
				podCIDR.Prefix = there.aliasesOf(here).LocalRanges(here.row.PodCIDRs)[0]
				must(t, there.dp.Addresses().Update(t.Context(), podCIDR))
				dialers["the proxy"] = func(timeout time.Duration) (net.Conn, error) {
					return here.dialAsProxy(client.row.Identity, backend, timeout)
				}
			}

			server.setLocalIdentity(t, cart+1)
			there.restart()
			for who, conn := range sockets {
				wantReply(t, who+", to a pod with new labels", conn)
			}
			for who, dial := range dialers {
				conn, err := dial(packetTimeout)
				if err != nil {
					t.Fatalf("%s, to a pod with new labels: %v", who, err)
				}
				conn.Close()
			}
			server.row.Identity--

			if proxy := dialers["the proxy"]; proxy != nil {
				must(t, here.dp.Fences().Add(backend.Addr()))
				if _, err := proxy(packetTimeout); !errors.Is(err, unix.ECONNREFUSED) {
					t.Errorf("the proxy, to a fenced IP: got %v, want a refusal", err)
				}
				client.ns.ask(t, here.shop())
				must(t, here.dp.Fences().Clear())
			}

			server.unplug(t)
			there.refuses(t, "a pod that ends without its agent", datapath.DropNoEndpoint, dialers["a pod"])
			there.ns.do(t, func() { must(t, there.dp.Endpoints().Delete(t.Context(), server.row)) })
			for who, dial := range dialers {
				there.refuses(t, who+", to a deleted pod", datapath.DropNoEndpoint, dial)
			}

			stranger := server.successor(t).serve()
			if c.native {
				stranger.sendNatively(t, here)
			}
			for who, dial := range dialers {
				there.refuses(t, who+", to the next pod", datapath.DropMoved, dial)
			}
			for who, conn := range sockets {
				there.dropsDatagram(t, who, conn)
			}

			// The new pod is not cut off from the stale node.
			client.echo()
			stranger.ns.reach(t, netip.AddrPortFrom(there.aliasesOf(here).Local(client.addr()), 7000))
			client.ns.ask(t, backend)
			wantReply(t, "by its own address", unconnected{sockets["an unconnected socket"].(unconnected).UDPConn, backend})
		})
	}
}

// A socket has chosen its backend before the node hears of the next pod at that address.
func TestSocketKeepsItsBackendsIdentity(t *testing.T) {
	for name, c := range variants(t, map[string]struct {
		options
		server int
	}{
		"another node":          {options{}, 1},
		"the same node":         {options{}, 0},
		"the same chained node": {options{chained: true}, 0},
	}, "another node") {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, c.options, 1, 2)
			m.learnRanges()
			here := m.nodes[0]
			there := m.nodes[c.server]
			client := here.addAnyPod(300)
			server := there.addAnyPod(cart).serve()
			here.openShopAt(t, server)
			here.join()
			sockets := map[string]net.Conn{
				"a pod":          client.ns.mustDial(t, "udp", here.shop()),
				"a host process": here.ns.mustDial(t, "udp", here.shop()),
			}
			for change := range uint16(6) {
				server.setLocalIdentity(t, cart+1+change)
				server.publishTo(here)
				for who, conn := range sockets {
					wantReply(t, who+", after a change of labels", conn)
				}
			}

			server.unplug(t)
			there.refuses(t, "a pod that ends without its agent", datapath.DropNoEndpoint, client.ns.dialer(t, "tcp", here.shop()))
			there.ns.do(t, func() { must(t, there.dp.Endpoints().Delete(t.Context(), server.row)) })
			stranger := server.successor(t).serve()
			if here != there || c.chained { // In cni mode, a pod waits for its own node's backends.
				there.refuses(t, "the next pod", datapath.DropMoved, client.ns.dialer(t, "tcp", here.shop()))
			}

			must(t, here.dp.Targets().Delete(t.Context(), here.shopTarget(server, l4.UDP)))
			stranger.publishTo(here)
			if c.chained {
				// The senders have the first pod's MAC for the address, until the new pod asks for theirs.
				gateway := netip.AddrPortFrom(here.row.PodSide(), 7000)
				here.ns.do(t, func() { serveEcho(t, gateway) })
				wantReply(t, "from the new pod to its node", stranger.ns.mustDial(t, "udp", gateway))
				wantReply(t, "from the new pod to the client", stranger.ns.mustDial(t, "udp", client.echo()))
			}
			for who, conn := range sockets {
				there.dropsDatagram(t, who, conn)
			}

			here.openShopAt(t, stranger)
			for who, conn := range sockets {
				wantReply(t, who+", once the Service has the new pod", conn)
			}
		})
	}
}

func TestRepeatedSYNKeepsItsBackendsIdentity(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2)
	m.learnRanges()
	here := m.nodes[0]
	there := m.nodes[1]
	client := here.addPod(300)
	server := there.addPod(cart)
	here.openShopAt(t, server)
	here.join()

	here.setTunnel(there, identity.TunnelClosed)
	result := make(chan error)
	go func() {
		_, err := client.ns.dial(t, "tcp", here.shop())
		result <- err
	}()
	testenv.Eventually(t, "the first SYN is lost", func() bool { return here.drops(datapath.DropUnencrypted) > 0 })

	server.remove(t)
	server.successor(t).serve().publishTo(here)
	here.learn()
	if err := <-result; !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestNodePortReachesNoOtherPod(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{outside: true}, 1, 2)
	m.learnRanges()
	here := m.nodes[0]
	there := m.nodes[1]
	server := there.addPod(cart).serveIdentify()
	client := newClient(t, m)
	here.openOutside(here.nodePort(), false, server)
	_, flow := client.ask(t, "udp", here.nodePort())
	defer flow.Close()

	server.remove(t)
	there.refuses(t, "a deleted pod", datapath.DropNoEndpoint, client.ns.dialer(t, "tcp", here.nodePort()))
	server.successor(t).serveIdentify()
	there.refuses(t, "the next pod", datapath.DropMoved, client.ns.dialer(t, "tcp", here.nodePort()))
	there.dropsDatagram(t, "an external client", flow)
}

// The client's policy allows only the deleted pod, so it must take the RST for that pod's.
func TestDeletedPodIsRefused(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		m.learnRanges()
		here := m.nodes[0]
		client := m.nodes[0].addPod(300)
		for _, n := range m.nodes {
			server := n.addPod(cart)
			here.isolate(client.row, datapath.PolicyScope{}, policy.Pod, server)
			server.remove(t)
			n.refuses(t, "on "+n.row.Name, datapath.DropNoEndpoint, client.ns.dialer(t, "tcp", netip.AddrPortFrom(server.addr(), 7080)))
		}
	})
}

func TestRefusalsRevealNoHiddenPod(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	m.learnRanges()
	home := m.nodes[0]
	partner := m.nodes[1]
	client := partner.addPod(300)
	public := home.addPod(cart)
	home.limit(t, partner, datapath.ExportPods(public.row.Identity))
	backend := partner.openShopAt(t, public)
	same := func(what, reason string) {
		t.Helper()
		home.refuses(t, what, reason, client.ns.dialer(t, "tcp", partner.shop()))

		var err error
		client.ns.do(t, func() { _, err = net.DialTimeout("tcp", backend.String(), silenceTimeout) })
		if timeout, ok := errors.AsType[net.Error](err); !ok || !timeout.Timeout() {
			t.Errorf("%s, by its address: got %v, want silence", what, err)
		}
	}

	public.remove(t)
	same("no pod", datapath.DropNoEndpoint)
	public.successor(t).serve()
	same("a hidden pod", datapath.DropScopeDestination)
}

// The primary plugin carries the requests, and the client's agent is down.
func TestChainedNodeHearsOfReplacedBackends(t *testing.T) {
	m := newMesh(t, options{chained: true}, 1, 1)
	m.learnRanges()
	here := m.nodes[0]
	there := m.nodes[1]
	client := here.addAnyPod(300)
	server := there.addAnyPod(cart)
	here.openShopAt(t, server)
	here.join()
	flow := client.ns.mustDial(t, "udp", here.shop())
	announce := func(local uint16) {
		must(t, there.openMoves().Announce(here.row.PodSide(), server.addr(), identity.Compose(1, local)))
	}
	hasBackend := func() bool {
		conn, err := client.ns.dial(t, "udp", here.shop())
		if err == nil {
			conn.Close()
		}
		return err == nil
	}

	announce(billing)
	testenv.Eventually(t, "the backend is out of service", func() bool { return !hasBackend() })
	here.dropsDatagram(t, "a connected socket", flow)

	announce(cart)
	testenv.Eventually(t, "a pod of the same workload serves", hasBackend)

	announce(billing)
	testenv.Eventually(t, "the backend is out of service again", func() bool { return !hasBackend() })
	server.publishTo(here)
	if !hasBackend() {
		t.Error("the announcement outlasts the agent's next write")
	}
}
