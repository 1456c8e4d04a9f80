package datapath_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/policy"
)

// enforce isolates a subject in one direction, with some rules.
func (p *pod) enforce(d policy.Direction, rules ...policy.Rule) *policy.Set {
	spec := policy.Spec{Rules: slices.Clone(rules)}
	spec.Isolates[d] = true
	for i := range rules {
		spec.Rules[i].Direction = d
	}
	policies := []*policy.Policy{{Tier: policy.Network, Specs: []policy.Spec{spec}}}
	set := policy.Compile(policies, &policy.End{Kind: policy.Pod}, nil)
	var cidrs []netip.Prefix
	for _, n := range p.node.mesh.nodes {
		cidrs = append(cidrs, n.row.PodCIDRs...)
	}
	t := p.node.mesh.t
	kernel := p.node.dp.Policies()
	index := policy.NewIndex(set.Peers)
	p.node.ns.do(t, func() {
		must(t, kernel.Open())
		must(t, kernel.PutSet(set))
		must(t, kernel.PutRanges(index, nil))
		must(t, kernel.PutPodCIDRs(index, cidrs, nil))
		subject := datapath.Subject{Endpoint: p.row, Set: set.ID, Proxied: set.NeedsProxy(), Scope: everywhere}
		must(t, kernel.Move(subject))
		must(t, kernel.Attach(p.row.IfIndex))
	})
	return set
}

func single(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

func allowCIDR(cidr netip.Prefix, except ...netip.Prefix) []policy.Rule {
	return []policy.Rule{{Peers: []policy.Peer{{Block: cidr, Except: except}}}}
}

func denyCIDR(cidr netip.Prefix) []policy.Rule {
	return []policy.Rule{
		{Peers: []policy.Peer{{Any: true}}},
		{Action: policy.Deny, Peers: []policy.Peer{{Block: cidr, Outside: true}}},
	}
}

type dialer func(timeout time.Duration) (net.Conn, error)

func (n namespace) dialer(t *testing.T, network string, to netip.AddrPort) dialer {
	return func(timeout time.Duration) (conn net.Conn, err error) {
		n.do(t, func() { conn, err = net.DialTimeout(network, to.String(), timeout) })
		return conn, err
	}
}

// admits sends a message to the node's echo server until that responds or the
// node's policies drop a packet in several attempts in a row. One drop may belong to
// an earlier connection, while this one is merely slow.
func (n *node) admits(t *testing.T, dial dialer, size int) (admitted bool) {
	t.Helper()
	denials := 0
	timeout := 5 * time.Millisecond
	testenv.Eventually(t, "a connection is answered or denied", func() bool {
		before := n.drops(datapath.DropPolicy)
		timeout *= 2
		conn, err := dial(timeout)
		if err == nil {
			defer conn.Close()
			if tcp, ok := conn.(*net.TCPConn); ok {
				tcp.SetLinger(0) // A late FIN would count as a drop under the next rules.
			}
			conn.SetDeadline(time.Now().Add(timeout))
			conn.Write(make([]byte, size))
			_, err = conn.Read(make([]byte, size))
		}
		admitted = err == nil

		denials++
		if n.drops(datapath.DropPolicy) == before {
			denials = 0
		}
		return admitted || denials == 3
	})
	return admitted
}

// Wherever the backend is, policies see an external client's own address.
func TestPolicySeesOutsideClient(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		t.Parallel()
		m := newOutsideMesh(t, opts, 1, 1, 2)
		n := m.nodes[0]
		client := newClient(t, m)
		all := policy.Anywhere(client.addr)
		own := single(client.addr)
		host := m.nodes[1]
		firewall := identity.Endpoint{Address: host.row.Address, IfIndex: datapath.NodeLink, Identity: identity.Host}
		backends := []*pod{
			n.addPod(300), m.nodes[1].addPod(300), m.nodes[2].addPod(300),
			{node: host, ns: host.ns, row: firewall},
		}
		for i, backend := range backends {
			backend.ns.do(t, func() { serveEcho(t, netip.AddrPortFrom(backend.addr(), 7080)) })
			at := netip.AddrPortFrom(n.row.Address, uint16(nodePort+i))
			n.openOutside(at, false, backend)
			for name, c := range map[string]struct {
				rules []policy.Rule
				want  bool
			}{
				"the pod CIDR of the NAT": {allowCIDR(n.row.PodCIDRs[0]), false},
				"all but the client":      {allowCIDR(all, own), false},
				"a deny for the client":   {denyCIDR(own), false},
				"the client":              {allowCIDR(own), true},
				"a deny for its neighbor": {denyCIDR(single(client.addr.Next())), true},
			} {
				backend.enforce(policy.Ingress, c.rules...)
				for _, network := range outsideVariants {
					if got := backend.node.admits(t, client.ns.dialer(t, network, at), 101); got != c.want {
						t.Errorf("%s to %s under %s: admitted = %v", network, backend.addr(), name, got)
					}
				}
			}
			backend.enforce(policy.Ingress, allowCIDR(own)...)
			client.ns.reach(t, at)
			if !backend.node.admits(t, client.ns.dialer(t, "udp", at), 4000) {
				t.Errorf("a fragmented datagram to %s is denied", backend.addr())
			}
			denied, err := backend.node.dp.Policies().View().Denials()
			ofClient := func(s policy.Seen) bool { return s.Pod == backend.addr() && s.Peer == client.addr }
			if !slices.ContainsFunc(denied, ofClient) {
				t.Errorf("the denials of %s do not name the client: %+v, %v", backend.addr(), denied, err)
			}
			n.deleteOutsideTarget(backend)
		}
	})
}

func TestPolicyChangeReachesRelayedConnections(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		t.Parallel()
		m := newOutsideMesh(t, opts, 1, 1)
		n := m.nodes[0]
		client := newClient(t, m)
		backend := m.nodes[1].addPod(300)
		backend.ns.do(t, func() { serveEcho(t, netip.AddrPortFrom(backend.addr(), 7080)) })
		n.openOutside(n.nodePort(), false, backend)
		conn, err := client.ns.dial(t, "tcp", n.nodePort())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		backend.enforce(policy.Ingress, allowCIDR(single(client.addr))...)
		must(t, conn.SetDeadline(time.Now().Add(10*packetTimeout)))
		exchange(t, conn, 100)

		backend.enforce(policy.Ingress, denyCIDR(single(client.addr))...)
		conn.Write([]byte("?"))
		testenv.Eventually(t, "the connection is denied", func() bool {
			return backend.node.drops(datapath.DropPolicy) > 0
		})
		must(t, conn.SetDeadline(time.Now().Add(10*time.Millisecond)))
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("reading from a denied connection: %v", err)
		}
		// Either end's retransmissions would cause drops under the next rules, so
		// the reset must reach the backend.
		backend.enforce(policy.Ingress, allowCIDR(single(client.addr))...)
		must(t, conn.(*net.TCPConn).SetLinger(0))
		conn.Close()

		// A pod at another node's node port keeps its address too.
		pod := backend.node.addPod(301)
		for cidr, want := range map[netip.Prefix]bool{single(pod.addr()): true, n.row.PodCIDRs[0]: false} {
			backend.enforce(policy.Ingress, allowCIDR(cidr)...)
			if got := backend.node.admits(t, pod.ns.dialer(t, "tcp", n.nodePort()), 1); got != want {
				t.Errorf("a pod under %s: admitted = %v", cidr, got)
			}
		}
	})
}

// The proxies connect from the node's pod network IP, which hides the client's address.
func TestHiddenClientsFailClosed(t *testing.T) {
	t.Parallel()
	m := newPodsMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	other := m.nodes[1]
	n.proxied()
	other.proxied()
	n.routeFromPodSide(other)
	other.routeFromPodSide(n)
	client := n.addPod(300)
	cidr := n.row.PodCIDRs[0]
	all := policy.Anywhere(n.podSide())
	elsewhere := netip.MustParsePrefix("198.51.100.0/24")
	for _, backend := range []*pod{n.addPod(301), other.addPod(301)} {
		at := netip.AddrPortFrom(backend.addr(), 7080)
		backend.ns.do(t, func() { serveEcho(t, at) })
		as := func(who identity.Number) dialer {
			return func(timeout time.Duration) (net.Conn, error) {
				return n.dialAsWithin(t, who, at, timeout)
			}
		}
		clients := []dialer{as(client.row.Identity), as(identity.World), func(timeout time.Duration) (net.Conn, error) {
			return n.dialAsGateway(t, n.podSide(), at, timeout)
		}}
		for name, c := range map[string]struct {
			rules []policy.Rule
			want  string // for a pod, world and a gateway
		}{
			"the proxy's address":  {allowCIDR(single(n.podSide())), "[false false false]"},
			"the pod CIDR":         {allowCIDR(cidr), "[true false false]"},
			"all but the client":   {allowCIDR(all, single(client.addr())), "[false false false]"},
			"all but another CIDR": {allowCIDR(all, elsewhere), "[true false false]"},
			"all addresses":        {allowCIDR(all), "[true true true]"},
			"an external deny":     {denyCIDR(elsewhere), "[true false true]"},
		} {
			set := backend.enforce(policy.Ingress, c.rules...)
			var got, inProxy []bool
			for _, who := range []identity.Number{client.row.Identity, identity.World, identity.Ingress} {
				s, err := backend.node.dp.Policies().View().Standing(&policy.Flow{
					Direction: policy.Ingress, Pod: backend.addr(), Peer: n.podSide(),
					PeerIdentity: who, Source: datapath.SourceHidden,
				})
				must(t, err)
				inProxy = append(inProxy, set.Judge(policy.Ingress, s.Peers, policy.TCP, at.Port(), false).Allowed)
			}
			if fmt.Sprint(inProxy) != c.want {
				t.Errorf("the proxy of %s under %s: %v, want %s", backend.addr(), name, inProxy, c.want)
			}
			for _, dial := range clients {
				got = append(got, backend.node.admits(t, dial, 1))
			}
			if fmt.Sprint(got) != c.want {
				t.Errorf("%s under %s admits a pod, world and a gateway: %v, want %s",
					backend.addr(), name, got, c.want)
			}
		}
	}
}

// In chained mode, a client that a peer relays is not left to the primary plugin.
// And a peer that claims a local pod's address for it gains nothing.
func TestClientRelayedByPeer(t *testing.T) {
	t.Parallel()
	m := newOutsideMesh(t, options{chained: true}, 1, 2)
	n := m.nodes[0]
	client := newClient(t, m)
	backend := m.nodes[1].addChainedPod(300)
	backend.ns.do(t, func() { serveEcho(t, netip.AddrPortFrom(backend.addr(), 7080)) })
	n.openOutside(n.nodePort(), false, backend)
	for _, cidr := range []netip.Prefix{n.row.PodCIDRs[0], single(client.addr)} {
		set := backend.enforce(policy.Ingress, allowCIDR(cidr)...)
		betweenClusters := datapath.Subject{Endpoint: backend.row, Set: set.ID}
		backend.node.ns.do(t, func() { must(t, backend.node.dp.Policies().Move(betweenClusters)) })
		got := backend.node.admits(t, client.ns.dialer(t, "tcp", n.nodePort()), 1)
		if got != cidr.Contains(client.addr) {
			t.Errorf("under %s: admitted = %v", cidr, got)
		}
	}
	local := backend.address()
	local.Prefix = single(client.addr)
	must(t, backend.node.dp.Addresses().Update(t.Context(), local))
	if backend.node.admits(t, client.ns.dialer(t, "tcp", n.nodePort()), 1) {
		t.Error("a client of the peer is admitted by a local pod's address")
	}
}
