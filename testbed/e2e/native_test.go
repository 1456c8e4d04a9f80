package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/releases"
)

// nativePair is a cluster of two nodes with hybrid routing, and a pod on each.
type nativePair struct {
	*mesh
	a, b   *testbed.PodStatus
	v4, v6 markedPath // from a to b
	// stall is the target for a connection whose path breaks.
	stall time.Duration
}

func newNativePair(t *testing.T) *nativePair {
	testenv.Tools(t, "ip", "nft")
	m := sameRanges(t, hybridRouting(testbed.Options{Clusters: []string{"east"}, Nodes: 2}))
	p := &nativePair{mesh: m, a: m.serverAt("east", "node1", "a", "client", netip.Addr{}), b: m.server("east", "node2", "b")}
	p.stall = 3 * time.Second
	p.v4, p.v6 = pathTo(m.netnsOf(p.a), p.b.Address), pathTo(m.netnsOf(p.a), p.b.Address6)
	p.awaitEncapsulation(false, p.v4)
	p.awaitEncapsulation(false, p.v6)
	return p
}

// wantFallback breaks the native path under an open connection.
func (p *nativePair) wantFallback(reason string, fault func()) {
	p.Helper()
	conn, err := p.dialPath(p.v4, "tcp")
	if err != nil {
		p.Fatal(err)
	}
	defer conn.Close()
	fault()
	began := time.Now()
	err = echoMarked(conn, "fallback", 10_000)
	stall := time.Since(began)
	p.Logf("the connection stalled for %v", stall)
	if err != nil || (measurePromises && stall > p.stall) {
		p.Errorf("want a response within %v, got the error %v", p.stall, err)
	}
	p.waitPrinted("east/node1", "tunnel to node2: "+reason, "status", "--verbose")
	p.waitPrinted("east/node2", "tunnel to node1: ", "status", "--verbose")
	p.awaitEncapsulation(true, p.v4)
}

func (p *nativePair) dropPodIPs() {
	p.inject(p.bed.Nodes().DropPodIPs(p.Context(), "east", "node2", true))
}

func TestNativeRouting(t *testing.T) {
	testenv.Default(t)
	testenv.Bed(t)
	t.Parallel()
	p := newNativePair(t)
	p.waitPrinted("east/node1", "hybrid: native to 1 of 1 node", "status", "--verbose")
	p.awaitEncapsulation(true, pathTo(p.bed.Internals().NodeNS("east", "node1"), p.b.Address))
	p.wantFallback("probes between pod IPs get no response", p.dropPodIPs)
	p.awaitEncapsulation(true, p.v6)
	p.waitPrinted("east/node1", "tunnel (probes", "node", "list")
}

func TestNativeRoutingThroughARouter(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	p := newNativePair(t)
	router := func(format string, args ...any) {
		t.Helper()
		p.inject(host.InNS(p.bed.Internals().KVStoreNS("east"), func() error {
			if out, err := exec.Command("sh", "-ec", fmt.Sprintf(format, args...)).CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		}))
	}
	const gateway = "192.0.2.1"
	router("ip address add %s dev eth0; cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/*/send_redirects", gateway)
	nodes := mustState(t, p.bed).Clusters[0].Nodes
	route := func(options string) {
		for _, n := range nodes {
			router("ip route replace %s via %s %s", n.PodCIDRs[0], n.Address, options)
		}
	}
	route("")
	for i, n := range nodes {
		p.command("east/"+n.Name, "ip", "route", "add", nodes[1-i].Address.String(), "via", gateway, "dev", "eth0", "onlink")
	}
	// The router has no IPv6 routes.
	p.waitPrinted("east/node1", "tunnel to node2: IPv6: probes", "status", "--verbose")
	p.waitPrinted("east/node2", "tunnel to node1: IPv6: probes", "status", "--verbose")
	p.awaitEncapsulation(true, p.v6)
	p.awaitEncapsulation(false, p.v4)

	p.wantFallback("full-size UDP probes", func() { route("mtu lock 1300") })
	route("")
	router("nft 'add table ip fw; add chain ip fw f { type filter hook forward priority 0; }'")
	p.stall = 4 * time.Second // Flow probes fail between TCP's retransmissions at 1.4 and 3.1 s.
	for _, c := range []struct{ reason, match string }{
		{"probes to TCP port 8080", "tcp dport 8080"},
		{"probes to its pod IP " + p.b.Address.String(), "ip daddr " + p.b.Address.String()},
		// A failed ECMP member, which the other probes miss.
		{"UDP probes from", "udp dport 8473 udp sport & 1 == 0"},
	} {
		router("nft flush chain ip fw f")
		p.awaitEncapsulation(false, p.v4)
		p.wantFallback(c.reason, func() { router("nft 'add rule ip fw f %s drop'", c.match) })
	}
	p.stall = 3 * time.Second
	router("nft flush chain ip fw f")
	p.awaitEncapsulation(false, p.v4)
	p.wantFallback("TCP and ICMP probes", func() { router("nft add rule ip fw f ct state invalid drop") })
}

const (
	nativeService = `{apiVersion: v1, kind: Service, metadata: {name: %s, annotations: {%s}},
  spec: {selector: {app: shop}, ports: [{name: http, port: 80, targetPort: 8080}]}}`
	nativePolicy = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: shop},
  spec: {podSelector: {matchLabels: {app: shop}}, ingress: [{from: [{podSelector: {matchLabels: {app: client}}}]}]}}`
)

func TestNativeRoutingKeepsConnections(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	p := newNativePair(t)
	service := func(name, annotations string) netip.AddrPort {
		return netip.AddrPortFrom(addr(p.declare(fmt.Sprintf(nativeService, name, annotations), "east")[0]), 80)
	}
	l4 := service("l4", "")
	l7 := service("l7", throughProxy)
	p.awaitProxy("east/pod:a", l7)
	open := [][]*held{p.holdHTTP("Service", "east/pod:a", l4), p.holdHTTP("proxy", "east/pod:a", l7)}
	for _, n := range mustState(t, p.bed).Clusters[0].Nodes {
		p.command("east/"+n.Name, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/conf/eth0/rp_filter")
		open = append(open, p.holdHTTP("host process", "east/"+n.Name, l4))
	}
	node2 := identity.NodeName{Cluster: "east", Node: "node2"}
	set := func(routing api.RoutingMode, encryption identity.Encryption) {
		p.configure(node2, func(c *agent.Config) {
			c.Routing = routing
			c.Encryption.Mode = encryption
		})
	}
	paths := map[string]markedPath{"IPv4": p.v4, "IPv6": p.v6}
	step := func(what string, datagrams []int, change func()) {
		p.withoutLossOf(datagrams, what, paths, func() {
			change()
			set(api.RoutingHybrid, identity.EncryptInterCluster)
			p.awaitEncapsulation(false, p.v4)
		})
		p.wantOpen(what, 0, open...)
	}
	step("an agent restarts", everyDatagramSize, func() {})
	step("an agent is down", everyDatagramSize, func() {
		victim := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node2"}
		p.kill(victim)
		p.awaitEncapsulation(true, p.v4)
		p.start(victim)
	})
	step("it is turned off", everyDatagramSize, func() {
		set("", identity.EncryptInterCluster)
		p.waitPrinted("east/node1", "does not use hybrid routing", "status", "--verbose")
		p.awaitEncapsulation(true, p.v4)
	})

	// Encryption lowers the path MTU of running pods. TCP and datagrams that still fit
	// lose nothing. Full-size datagrams use another pair of pods, because TCP would
	// discover the MTU for them.
	c := p.server("east", "node1", "c")
	d := p.server("east", "node2", "d")
	udpOnly := []markedPath{pathTo(p.netnsOf(c), d.Address), pathTo(p.netnsOf(c), d.Address6)}
	for _, path := range udpOnly {
		p.awaitEncapsulation(false, path)
	}
	fitting := []int{100, 1300}
	step("a node requires encryption", fitting, func() {
		set("", identity.EncryptAll)
		p.waitPrinted("east/node1", "must be encrypted", "status", "--verbose")
		p.awaitWireWith(fitting, false, p.v4)
		for _, path := range udpOnly {
			p.wantOnlyDiscoveryLoss(path)
		}
	})

	p.wantFallback("probes", p.dropPodIPs)
	p.wantOpen("the path has failed", time.Second, open...)
}

// wantOnlyDiscoveryLoss checks the loss that docs/use/security.md#encryption states for a path
// whose MTU has dropped: the first full-size datagram in each direction.
func (p *nativePair) wantOnlyDiscoveryLoss(path markedPath) {
	p.Helper()
	conn, err := p.dialPath(path, "udp")
	if err != nil {
		p.Fatal(err)
	}
	defer conn.Close()

	// The first round can lose its request, and the second its response.
	const rounds, discovering = 10, 2
	for round := range rounds {
		echoed, err := echoesFullDatagram(conn)
		switch {
		case err != nil:
			p.Fatalf("datagram %d to %s: %v", round+1, path.to, err)
		case !echoed && round < discovering:
			p.Logf("path MTU discovery cost datagram %d to %s", round+1, path.to)
		case !echoed:
			p.Errorf("datagram %d to %s is lost after path MTU discovery", round+1, path.to)
		}
	}
}

// echoesFullDatagram sends a full-size datagram and then a small one. The small one's
// echo shows a loss without a timeout.
func echoesFullDatagram(conn net.Conn) (echoed bool, err error) {
	_ = conn.SetDeadline(time.Now().Add(mayTake))
	buffer := make([]byte, fullDatagram)

	// The socket reports an ICMP error as EMSGSIZE, once, in place of its next call.
	for _, datagram := range [][]byte{buffer, buffer[:1]} {
		_, err := conn.Write(datagram)
		if errors.Is(err, syscall.EMSGSIZE) {
			_, err = conn.Write(datagram)
		}
		if err != nil {
			return false, err
		}
	}

	for {
		size, err := conn.Read(buffer)
		switch {
		case errors.Is(err, syscall.EMSGSIZE):
		case size == fullDatagram:
			echoed = true
		default:
			return echoed, err
		}
	}
}

func TestNativeRoutingWithThePreviousRelease(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	t.Parallel()
	releases.Program(t, releases.Latest)
	p := newNativePair(t)
	nodePort := p.exposeShop()
	wantNative := func() {
		p.awaitEncapsulation(false, p.v4)
		p.awaitTCPEncapsulation(false, nodePort)
	}
	wantNative()

	p.withoutLoss("each node is rolled back and upgraded", map[string]markedPath{"IPv4": p.v4, "IPv6": p.v6}, func() {
		for _, node := range []string{"node1", "node2"} {
			p.startPrevious("east", node)
			wantNative()

			p.configure(identity.NodeName{Cluster: "east", Node: node}, func(*agent.Config) {})
			wantNative()
		}
	})
}

// A pod gets the same verdict before and after its node has announced it, also without etcd.
func TestNativeRoutingOfNewPods(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	p := newNativePair(t)
	client := p.bed.Client("east", "node2")
	defer client.Close()
	_, err := client.ApplyPolicies(t.Context(), api.PolicyFile{Manifests: []byte(nativePolicy)})
	p.inject(err)
	unprotected := p.serverAt("east", "node2", "open", "open", netip.Addr{})
	stranger := p.serverAt("east", "node1", "x", "stranger", netip.Addr{})
	p.eventually("the policy", func() string {
		if _, err := fetch(p.netnsOf(stranger), p.v4.to.String()); err == nil {
			return "a stranger is allowed"
		}
		return ""
	})
	for i, app := range []string{"client", "stranger", "client", "stranger"} {
		if i == 2 {
			p.kill(testbed.Victim{Kind: "kvstore", Cluster: "east"})
		}
		pod := p.serverAt("east", "node1", fmt.Sprint(app, i), app, netip.Addr{})
		for range 2 {
			if app == "client" {
				p.inject(p.usePath(pathTo(p.netnsOf(pod), p.b.Address), "allowed"))
			} else if _, err := fetch(p.netnsOf(pod), p.v4.to.String()); err == nil {
				t.Errorf("%s is allowed", pod.Name)
			}
			p.awaitEncapsulation(false, pathTo(p.netnsOf(pod), unprotected.Address))
		}
	}
}
