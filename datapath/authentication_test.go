package datapath_test

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/policy"
)

// Local parts of identities. The rule that requires authentication allows the first
// two, and another rule allows the third.
const (
	trusted uint16 = 400 + iota
	relabeled
	bystander
)

// dropWait is how long to wait for a packet whose drop is also checked for.
const dropWait = 50 * time.Millisecond

// requireAuthentication gives the pod those rules, for identities of the peer's cluster.
func (p *pod) requireAuthentication(t *testing.T, d policy.Direction, peer *pod, l7 *policy.L7) {
	rule := func(app string, required bool) policy.Rule {
		return policy.Rule{
			Direction: d, Authenticated: required, L7: l7,
			Peers: []policy.Peer{{Kind: policy.Pod, Pods: policy.Selector{policy.Is("app", app)}}},
			Ports: []policy.Port{
				{Protocol: policy.TCP, First: 1, Last: 9999}, {Protocol: policy.UDP, First: 1, Last: 9999},
			},
		}
	}
	spec := policy.Spec{Rules: []policy.Rule{rule("trusted", true), rule("bystander", false)}}
	spec.Isolates[d] = true
	set := policy.Compile([]*policy.Policy{{Tier: policy.Network, Specs: []policy.Spec{spec}}},
		&policy.End{Kind: policy.Pod}, nil)
	kernel := p.node.dp.Policies()
	p.node.ns.do(t, func() {
		must(t, kernel.Open())
		must(t, kernel.PutSet(set))
		for local, app := range map[uint16]string{trusted: "trusted", relabeled: "trusted", bystander: "bystander"} {
			peers := policy.NewIndex(set.Peers).Of(&policy.End{Kind: policy.Pod, Labels: map[string]string{"app": app}})
			must(t, kernel.PutIdentity(identity.Compose(peer.node.row.ClusterID, local), peers, nil))
		}
		s := datapath.Subject{Endpoint: p.row, Set: set.ID, Proxied: l7 != nil}
		s.Scope.Enforced[d] = p.row.Chained
		must(t, kernel.Move(s))
		must(t, kernel.Attach(p.row.IfIndex))
	})
}

// setLocalIdentity changes the pod's identity on its own node only, so that other
// nodes' address maps are stale, as after another pod has taken over the address.
func (p *pod) setLocalIdentity(t *testing.T, local uint16) {
	p.row.Identity = identity.Compose(p.node.row.ClusterID, local)
	p.node.ns.do(t, func() { must(t, p.node.dp.Endpoints().Update(t.Context(), p.row)) })
}

// denied reports whether the node has dropped a packet because of the sender's identity.
func (n *node) denied(t *testing.T, sender identity.Number, protocol policy.Protocol, port uint16) bool {
	all, err := n.dp.Policies().View().Denials()
	must(t, err)
	return slices.ContainsFunc(all, func(s policy.Seen) bool {
		return s.PeerIdentity == sender && s.Protocol == protocol && s.Port == port
	})
}

func (n *node) awaitDenial(t *testing.T, sender identity.Number, protocol policy.Protocol, port uint16) {
	t.Helper()
	for end := time.Now().Add(packetTimeout); !n.denied(t, sender, protocol, port); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("no %s packet of identity %d was denied on port %d", protocol, sender, port)
		}
	}
}

// authenticated returns the kinds of events of a client's port that have the flag.
func (all flowEvents) authenticated(conn net.Conn) (kinds []string) {
	for _, e := range all {
		if e.Authenticated && e.Source.Port() == addrPortOf(conn.LocalAddr()).Port() {
			kinds = append(kinds, kindOf(e))
		}
	}
	return kinds
}

func TestAuthenticationAcrossNodes(t *testing.T) {
	t.Parallel()
	eachFamily(t, testAuthentication)
}

func testAuthentication(t *testing.T, opts options) {
	m := newEncryptedMeshWith(t, opts, 1, 2)
	east := m.nodes[0]
	west := m.nodes[1]
	for _, d := range []policy.Direction{policy.Egress, policy.Ingress} {
		t.Run(d.String(), func(t *testing.T) {
			subject := east.addPod(300 + uint16(d))
			peer := west.addPod(trusted)
			subject.requireAuthentication(t, d, peer, nil)
			client := subject
			server := peer
			if d == policy.Ingress {
				client = peer
				server = subject
			}
			at := server.echoAt(t, 7001+uint16(d))
			for network, protocol := range map[string]policy.Protocol{"tcp": policy.TCP, "udp": policy.UDP} {
				peer.setLocalIdentity(t, trusted)
				conn := client.ns.mustDial(t, network, at)
				exchange(t, conn, 100)
				peer.setLocalIdentity(t, relabeled)
				exchange(t, conn, 100)

				peer.setLocalIdentity(t, bystander)
				_, err := conn.Write([]byte("x"))
				must(t, err)
				east.awaitDenial(t, peer.row.Identity, protocol, at.Port())
				must(t, conn.SetReadDeadline(time.Now().Add(dropWait)))
				if n, _ := conn.Read(make([]byte, 1)); n != 0 {
					t.Errorf("%s: a packet of the other identity was delivered", network)
				}

				events := east.allFlowEvents(t)
				kinds := events.authenticated(conn)
				// The client's node has verified nothing before the first reply.
				if !slices.Contains(kinds, "established") || slices.Contains(kinds, "denied") ||
					slices.Contains(kinds, "opened") != (d == policy.Ingress) {
					t.Errorf("%s: authenticated are %q of\n%s", network, kinds, events)
				}
				if !slices.ContainsFunc(events, func(e datapath.FlowEvent) bool {
					return e.Verdict == datapath.PolicyDenied
				}) {
					t.Errorf("%s: the drop is not among\n%s", network, events)
				}
				if kinds := west.allFlowEvents(t).authenticated(conn); kinds != nil {
					t.Errorf("%s: %q are authenticated at the end without a rule", network, kinds)
				}
				must(t, conn.Close())
			}
		})
	}
	t.Run("new connection", func(t *testing.T) {
		client := east.addPod(310)
		server := west.addPod(trusted)
		client.requireAuthentication(t, policy.Egress, server, nil)
		at := server.echoAt(t, 7005)
		server.setLocalIdentity(t, bystander)
		client.ns.do(t, func() {
			if conn, err := net.DialTimeout("tcp", at.String(), 4*dropWait); err == nil {
				conn.Close()
				t.Error("the client has connected to the other identity")
			}
		})
		east.awaitDenial(t, server.row.Identity, policy.TCP, at.Port())

		// Once the node knows, the rule without the requirement applies.
		server.publishTo(east)
		conn := client.ns.dialAndExchange(t, "tcp", at, 100)
		if kinds := east.allFlowEvents(t).authenticated(conn); kinds != nil {
			t.Errorf("%q are authenticated without a check", kinds)
		}
	})
	t.Run("proxy", func(t *testing.T) { testAuthenticationOfFarLeg(t, east.addPod(311), west.addPod(trusted)) })
}

// testAuthenticationOfFarLeg acts as the proxy, whose leg gets the server's replies.
func testAuthenticationOfFarLeg(t *testing.T, client, server *pod) {
	n := client.node
	at := server.echoAt(t, 7006)
	client.requireAuthentication(t, policy.Egress, server, &policy.L7{HTTP: []policy.HTTP{{}}})
	var listener net.Listener
	n.ns.do(t, func() {
		lo, err := netlink.LinkByName("lo")
		must(t, err)
		must(t, netlink.AddrAdd(lo, &netlink.Addr{
			IPNet: ipNet(netip.PrefixFrom(n.podSide(), n.podSide().BitLen())), Flags: unix.IFA_F_NODAD,
		}))
		var cfg net.ListenConfig
		cfg.SetMultipathTCP(false)
		listener, err = cfg.Listen(t.Context(), "tcp", netip.AddrPortFrom(n.podSide(), policy.DetourPort).String())
		must(t, err)
	})
	awaitReady(t, n.ns)
	if t.Failed() {
		return
	}
	defer listener.Close()
	n.ns.do(t, func() { must(t, n.dp.Proxy().Set([]*net.TCPListener{listener.(*net.TCPListener)})) })
	client.ns.mustDial(t, "tcp", at)
	near, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer near.Close()
	var far net.Conn
	n.ns.do(t, func() {
		dialer := net.Dialer{
			Timeout: packetTimeout, LocalAddr: &net.TCPAddr{IP: n.podSide().AsSlice()}, Control: onward,
		}
		far, err = dialer.Dial("tcp", near.RemoteAddr().String())
	})
	if err != nil {
		t.Fatal(err)
	}
	defer far.Close()
	must(t, far.SetDeadline(time.Now().Add(packetTimeout)))
	exchange(t, far, 100)
	server.setLocalIdentity(t, relabeled)
	exchange(t, far, 100)
	server.setLocalIdentity(t, bystander)
	_, err = far.Write([]byte("x"))
	must(t, err)
	n.awaitDenial(t, server.row.Identity, policy.TCP, at.Port())
}

func onward(_, _ string, c syscall.RawConn) (err error) {
	tag := uint32(policy.OnwardTag)
	errControl := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY, int(int32(tag)))
	})
	return errors.Join(errControl, err)
}

// A packet that the node's stack delivers has no pod's identity, whatever its source.
func TestAuthenticationOnOneNode(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		n := newMesh(t, opts, 1).nodes[0]
		client := n.addPod(300)
		server := n.addPod(trusted)
		client.requireAuthentication(t, policy.Egress, server, nil)
		at := server.echoAt(t, 7001)
		conn := client.ns.mustDial(t, "udp", at)
		exchange(t, conn, 100)

		reply := packet{
			src: at.Addr(), srcPort: at.Port(), dst: client.addr(), dstPort: addrPortOf(conn.LocalAddr()).Port(),
			payload: []byte("x"),
		}
		reply.srcMAC = client.row.HostMAC
		reply.dstMAC = client.row.MAC
		n.ns.do(t, func() {
			fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
			must(t, err)
			defer unix.Close(fd)
			frame := reply.bytes()
			to := &unix.SockaddrLinklayer{Ifindex: client.row.IfIndex, Protocol: binary.NativeEndian.Uint16(frame[12:])}
			if err := unix.Sendto(fd, frame, 0, to); !errors.Is(err, unix.ENOBUFS) {
				must(t, err)
			}
		})
		n.awaitDenial(t, identity.Host, policy.UDP, at.Port())
		exchange(t, conn, 100)
		if kinds := n.allFlowEvents(t).authenticated(conn); !slices.Contains(kinds, "established") {
			t.Errorf("authenticated are %q", kinds)
		}

		closed := client.ns.mustDial(t, "udp", netip.AddrPortFrom(at.Addr(), 7002))
		_, err := closed.Write([]byte("x"))
		must(t, err)
		if _, err := closed.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("the ICMP error has not arrived: %v", err)
		}
	})
}
