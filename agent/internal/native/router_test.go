package native

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
)

// network is a simulated cluster.
type network struct {
	t     *testing.T
	now   time.Time
	hosts []*host
	queue []delivery
	drops func(datapath.NativeMessage) bool
	// blocked is a destination that the network drops.
	blocked netip.Addr
}

type delivery struct {
	to *host
	m  datapath.NativeMessage
}

// host is a node, and its Kernel.
type host struct {
	net     *network
	row     identity.Node
	router  *Router // nil while the agent is down
	running Pods
	busy    netip.Addr
	full    bool

	pods    map[netip.Addr]datapath.NativePod
	paths   map[netip.Addr]datapath.NativePath
	sources map[netip.Addr]Pods
}

func (h *host) SetPods(pods map[netip.Addr]datapath.NativePod) error { h.pods = pods; return nil }
func (h *host) SetPath(n netip.Addr, p datapath.NativePath) error    { h.paths[n] = p; return nil }
func (h *host) SourceNodes() []netip.Addr                            { return slices.Collect(maps.Keys(h.sources)) }
func (h *host) NextHop(netip.Addr) (datapath.NextHop, error)         { return datapath.NextHop{1}, nil }

func (h *host) SetSources(n netip.Addr, pods Pods) error {
	if h.full {
		return errors.New("the map is full")
	}
	h.sources[n] = pods
	return nil
}

func (h *host) Send(m datapath.NativeMessage, _ datapath.NextHop) error {
	to := h.net.hosts[slices.IndexFunc(h.net.hosts, func(h *host) bool { return h.row.PodCIDRs[familyOf(m.Peer)].Contains(m.Peer) })]
	if m.Peer == h.net.blocked {
		return nil
	}
	m.Peer = cmp.Or(m.Flow.Source.Addr(), h.row.PodSides()[familyOf(m.Peer)])
	if h.net.drops == nil || !h.net.drops(m) {
		m.Flow = datapath.NativeFlow{}
		h.net.queue = append(h.net.queue, delivery{to, m})
	}
	return nil
}

func (h *host) ip(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 0, h.row.Address.As4()[3], byte(4 + i)})
}

// sendsNatively is native_find_path.
func (h *host) sendsNatively(ip netip.Addr, to *host) bool {
	pod := h.pods[ip]
	path := h.paths[to.row.Address]
	return pod.Identity == h.running[ip] && pod.Generation <= path.Generation && h.net.now.Before(path.Expires[0])
}

func (h *host) start() {
	h.router = New(&h.row, h, h.net.now)
	h.paths = map[netip.Addr]datapath.NativePath{}
	h.setTunnels(identity.TunnelPlain)
}

func (h *host) setTunnels(mode identity.TunnelMode) {
	var nodes []Node
	for _, other := range h.net.hosts {
		if other != h {
			nodes = append(nodes, Describe(&h.row, &other.row, &identity.Tunnel{Mode: mode, MTU: 1450}))
		}
	}
	h.router.SetNodes(nodes, h.net.now)
}

func newNetwork(t *testing.T, size int) (n *network, a, b *host) {
	n = &network{t: t, now: time.Unix(1e9, 0)}
	for i := range size {
		h := &host{net: n, sources: map[netip.Addr]Pods{}, row: identity.Node{
			Name: fmt.Sprint("node", i), ClusterID: 1, Address: netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}),
			MTU: 1450, NativeRouting: true, PodCIDRs: []netip.Prefix{
				netip.MustParsePrefix(fmt.Sprintf("10.0.%d.0/24", i)), netip.MustParsePrefix(fmt.Sprintf("fd00:%d::/64", i)),
			},
		}}
		h.running, n.hosts = Pods{h.ip(0): identity.Compose(1, 300)}, append(n.hosts, h)
	}
	for _, h := range n.hosts {
		h.start()
	}
	n.run(2 * time.Second)
	return n, n.hosts[0], n.hosts[1]
}

func (n *network) round() {
	n.now = n.now.Add(Interval)
	for _, h := range n.hosts {
		if h.router != nil {
			h.router.Round(maps.Clone(h.running), func(a netip.Addr) bool { return a == h.busy }, n.now)
		}
	}
}

func (n *network) flush() {
	for ; len(n.queue) > 0; n.queue = n.queue[1:] {
		if d := n.queue[0]; d.to.router != nil {
			d.to.router.Handle(d.m)
		}
	}
}

func (n *network) run(d time.Duration) {
	for range d / Interval {
		n.round()
		n.flush()
	}
}

// want checks IPv4 from the first host to the second.
func (n *network) want(native bool, reason string) {
	n.t.Helper()
	a := n.hosts[0]
	b := n.hosts[1]
	all, _ := a.router.Status()
	if got, s := a.sendsNatively(a.ip(0), b), all.To(b.row.Name); got != native || s.IPv4 != native ||
		!strings.HasPrefix(s.Reason, reason) || (reason == "" && s.Reason != "") {
		n.t.Fatalf("the kernel sends natively: %t, and status has %+v; want %t and %q", got, s, native, reason)
	}
}

func untunneled(m datapath.NativeMessage) bool { return m.Carrier != datapath.NativeTunnel }

func TestFallback(t *testing.T) {
	for reason, drops := range map[string]func(datapath.NativeMessage) bool{
		"probes between": untunneled,
		"full-size UDP":  func(m datapath.NativeMessage) bool { return m.Size > 1449 },
		"TCP probes":     func(m datapath.NativeMessage) bool { return m.Carrier == datapath.NativeTCP },
		"IPv6: probes":   func(m datapath.NativeMessage) bool { return m.Peer.Is6() },
		"its agent":      func(m datapath.NativeMessage) bool { return !untunneled(m) },
	} {
		t.Run(reason, func(t *testing.T) {
			n, _, _ := newNetwork(t, 2)
			n.drops = drops
			n.run(2 * Interval)
			n.drops = nil
			n.round()
			n.want(true, "")
			n.flush()
			n.drops = drops
			n.run(4 * Interval)
			n.want(strings.HasPrefix(reason, "IPv6"), reason)
			n.drops = nil
			n.run(6 * time.Second)
			n.want(true, "")
		})
	}
}

func TestFallbackForSomeFlows(t *testing.T) {
	for name, c := range map[string]struct {
		reason string
		rounds int
		drops  func(datapath.NativeFlow) bool
	}{
		"ACL":           {"probes to TCP port 5432", 4, func(f datapath.NativeFlow) bool { return f.Port == 5432 }},
		"ECMP by ports": {"UDP probes from", 100, func(f datapath.NativeFlow) bool { return f.Source.Port()%4 == 1 }},
		"ECMP by IPs":   {"UDP probes from", 100, func(f datapath.NativeFlow) bool { return f.Source.Addr().As16()[15]%4 == 1 }},
	} {
		t.Run(name, func(t *testing.T) {
			n, a, b := newNetwork(t, 2)
			traffic := func() {
				for range c.rounds {
					a.router.Handle(datapath.NativeMessage{
						Sample: true, Peer: b.row.Address, Carrier: datapath.NativeTCP,
						Flow: datapath.NativeFlow{Source: netip.AddrPortFrom(a.ip(0), 40000), Port: 5432},
					})
					n.run(Interval)
				}
			}
			traffic()
			n.want(true, "")
			n.drops = func(m datapath.NativeMessage) bool { return c.drops(m.Flow) }
			traffic()
			n.want(false, "IPv4: "+c.reason)
			n.run(Interval)
			if b.sendsNatively(b.ip(0), a) {
				t.Error("responses still take the native path")
			}
			n.run(2 * longestHoldDown)
			n.want(false, "IPv4: "+c.reason)
			n.drops = nil
			n.run(2 * time.Second)
			n.want(true, "")
		})
	}
}

func TestFallbackForOnePod(t *testing.T) {
	n, a, b := newNetwork(t, 2)
	for i := range 100 {
		b.running[b.ip(i)] = identity.Compose(1, 300)
	}
	traffic := func() {
		for range 20 {
			flow := datapath.NativeFlow{Source: netip.AddrPortFrom(a.ip(0), 40000), Port: 80}
			a.router.Handle(datapath.NativeMessage{Sample: true, Peer: b.row.Address, Flow: flow})
			n.run(Interval)
		}
	}

	n.run(Interval)
	n.blocked = b.ip(77)
	traffic()
	n.want(false, "IPv4: probes to its pod IP "+n.blocked.String())
	n.run(2 * longestHoldDown)
	n.want(false, "IPv4: probes to its pod IP")

	delete(b.running, n.blocked)
	traffic()
	n.want(true, "")
}

// Whatever a node or its pods send, only the node installs sources, and only its own pods.
func FuzzMessages(f *testing.F) {
	pod := podEntry{netip.MustParseAddr("10.0.0.9").As16(), uint32(identity.Compose(1, 300))}
	for k := range kindGoodbye {
		payload := message{header{Kind: k + 1, Parts: 1}, []podEntry{pod}}.encode()
		f.Add(payload, uint8(datapath.NativeTunnel), false)
		f.Add(payload, uint8(datapath.NativeTunnel), true)
		f.Add(payload, uint8(datapath.NativeUDP), false)
	}
	f.Fuzz(func(t *testing.T, payload []byte, carrier uint8, fromPod bool) {
		_, a, b := newNetwork(t, 2)
		in := datapath.NativeMessage{Peer: a.row.PodSide(), Carrier: datapath.NativeCarrier(carrier % 4), Payload: payload}
		if fromPod {
			in.Peer = a.ip(0)
		}
		b.router.peers[a.row.Address].inbox.token = 0
		b.router.Handle(in)
		sources := b.sources[a.row.Address]
		if (fromPod || untunneled(in)) && !maps.Equal(sources, a.running) {
			t.Errorf("an unverified message has installed %v", sources)
		}
		for ip, id := range sources {
			if !a.router.self.maySendAs(ip, id) {
				t.Errorf("installed %s with identity %d", ip, id)
			}
		}
	})
}

func TestFlappingPathIsHeldDown(t *testing.T) {
	n, a, _ := newNetwork(t, 2)
	for range 100 {
		n.drops = untunneled
		n.run(2 * time.Second)
		n.drops = nil
		n.run(4 * time.Second)
	}
	if s, _ := a.router.Status(); s.Fallbacks == 0 || s.Fallbacks > 2*10 {
		t.Errorf("100 outages caused %d fallbacks in two families", s.Fallbacks)
	}
	n.run(longestHoldDown)
	n.want(true, "")
}

func TestStopEndsBothDirections(t *testing.T) {
	n, a, b := newNetwork(t, 2)
	b.router.Stop()
	n.flush()
	if a.sendsNatively(a.ip(0), b) || b.sendsNatively(b.ip(0), a) {
		t.Error("a lease has outlived the agent")
	}
	b.start()
	n.run(2 * Interval)
	n.want(true, "")
}

func TestSourcesOutliveTheLease(t *testing.T) {
	n, a, b := newNetwork(t, 2)
	a.setTunnels(identity.TunnelWireGuard)
	for range 10 {
		n.run(Interval)
		n.want(false, "traffic to it must be encrypted")
		if b.sendsNatively(b.ip(0), a) && a.sources[b.row.Address] == nil {
			t.Fatal("the receiver has forgotten a pod that still sends")
		}
	}
	if left := a.sources[b.row.Address]; left != nil {
		t.Errorf("still accepted: %v", left)
	}
}

func TestRejectedAnnouncements(t *testing.T) {
	for name, fault := range map[string]func(a, b *host){
		"full map": func(a, b *host) { b.full, a.running[a.ip(1)] = true, identity.Compose(1, 301) },
		"another node's IP": func(a, b *host) {
			a.router.self.PodCIDRs, a.running[b.ip(0)] = b.row.PodCIDRs, identity.Compose(1, 301)
		},
		"another cluster's identity": func(a, _ *host) { a.router.self.Cluster, a.running[a.ip(0)] = 2, identity.Compose(2, 300) },
	} {
		t.Run(name, func(t *testing.T) {
			n, a, b := newNetwork(t, 2)
			fault(a, b)
			n.run(2 * time.Second)
			n.want(false, "it has not accepted")
			if problems := b.router.Problems(); len(problems) != 1 {
				t.Errorf("the receiver reports %q", problems)
			}
		})
	}
}

func TestIdleNodesTakeTurns(t *testing.T) {
	const others = 40
	n, a, b := newNetwork(t, 1+others)
	for _, h := range n.hosts[1:] {
		h.router.SetNodes(h.router.nodes[:1], n.now)
	}
	a.busy = b.row.Address
	n.run(4 * time.Second)
	hellos := 0
	n.drops = func(in datapath.NativeMessage) bool {
		if m, _ := decode(in.Payload); m.Kind == kindHello && in.Peer == a.row.PodSide() {
			hellos++
		}
		return false
	}
	n.run(Interval)
	if s, _ := a.router.Status(); s.Native != others || hellos != idlePerRound+1 {
		t.Errorf("%d nodes are native, with %d hellos in a round", s.Native, hellos)
	}
}

// Messages are lost, reordered and repeated, while pods change and agents crash.
func TestReceiverHasTheSendersIdentity(t *testing.T) {
	n, a, b := newNetwork(t, 2)
	random := rand.New(rand.NewPCG(1, 2))
	native := 0
	for i := range 2 * podsPerPart {
		a.running[a.ip(i+1)] = identity.Compose(1, 300)
	}
	var old []delivery
	for range 1000 {
		switch ip, event := a.ip(random.IntN(3)), random.IntN(100); {
		case event < 2:
			n.hosts[event].start()
		case event < 10:
			delete(a.running, ip)
		case event < 50:
			a.running[ip] = identity.Compose(1, uint16(300+event%2))
		}
		n.round()
		for range min(len(old), 10) {
			n.queue = append(n.queue, old[len(old)-1-random.IntN(min(len(old), 60))])
		}
		for len(n.queue) > 0 {
			i := random.IntN(len(n.queue))
			d := n.queue[i]
			n.queue = slices.Delete(n.queue, i, i+1)
			if !untunneled(d.m) {
				old = append(old, d)
				if random.IntN(10) == 0 {
					continue
				}
			}
			d.to.router.Handle(d.m)
			for i := range 4 {
				if ip := a.ip(i); a.running[ip] != 0 && a.sendsNatively(ip, b) {
					native++
					if b.sources[a.row.Address][ip] != a.running[ip] {
						t.Fatalf("%s sends as %d, and is received as %d", ip, a.running[ip], b.sources[a.row.Address][ip])
					}
				}
			}
		}
	}
	if native < 10_000 {
		t.Errorf("only %d checks found a native path", native)
	}
}
