package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/ports"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// talkByRealIP is talkByAlias for pods that must have no aliases.
func (m *mesh) talkByRealIP(from, to *testbed.PodStatus) {
	m.Helper()
	if m.aliasIn(from.Cluster, to.Cluster, to.Address) != to.Address ||
		m.aliasIn(to.Cluster, from.Cluster, from.Address) != from.Address {
		said, _ := run(m.T, m.bed, from.Cluster+"/node1", "clustermesh", "peers", "set-pod-ips", to.Cluster, "real", "--dry-run")
		m.Errorf("%s and %s use aliases: %s", from.Cluster, to.Cluster, said)
	}
	m.talkByAlias(from, to)
}

// setPodIPs switches two clusters, one after the other.
func (m *mesh) setPodIPs(a, b string, args ...string) {
	m.Helper()
	for _, pair := range [][2]string{{a, b}, {b, a}} {
		m.Log(m.command(pair[0]+"/node1", append([]string{"clustermesh", "peers", "set-pod-ips", pair[1]}, args...)...))
	}
}

// declarePodCIDRs restarts a cluster's agents with pod CIDRs. If peer is not empty, it
// waits until that cluster could use them.
func (m *mesh) declarePodCIDRs(cluster, peer string, cidrs ...string) {
	m.Helper()
	c, err := clusterOf(mustState(m.T, m.bed), cluster)
	if err != nil {
		m.Fatal(err)
	}
	for _, n := range c.Nodes {
		m.configure(identity.NodeName{Cluster: cluster, Node: n.Name}, func(c *agent.Config) {
			for _, cidr := range cidrs {
				c.Cluster.PodCIDRs = append(c.Cluster.PodCIDRs, netip.MustParsePrefix(cidr))
			}
		})
	}
	if peer != "" {
		m.waitPrinted(peer+"/node1", cidrs[0]+" (real IPs)", "peers", "set-pod-ips", cluster, "real", "--dry-run")
	}
}

// idleConnection opens a connection to a server, and returns a function that sends
// another request on it.
func (m *mesh) idleConnection(netns string, server netip.Addr) (use func()) {
	m.Helper()
	conn := dialPod(m.T, m.bed, netns, "tcp", netip.AddrPortFrom(server, 8080))
	responses := bufio.NewReader(conn)
	use = func() {
		m.Helper()
		conn.SetDeadline(time.Now().Add(mayTake))
		fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
		response, err := http.ReadResponse(responses, nil)
		if err == nil {
			_, err = io.Copy(io.Discard, response.Body)
		}
		if err != nil {
			m.Errorf("the idle connection from %s to %s: %v", netns, server, err)
		}
	}
	use()
	return use
}

// keepCalling opens connections from a pod to a Service until stop is called. None
// may fail.
func (m *mesh) keepCalling(from *testbed.PodStatus, service string) (stop func()) {
	done := make(chan struct{})
	var calls sync.WaitGroup
	calls.Go(func() {
		for batches := 0; ; batches++ {
			select {
			case <-done:
				m.Logf("%s sent %d requests to %s", from.Cluster, 50*batches, service)
				return
			default:
			}
			if said, code := run(m.T, m.bed, from.Cluster+"/pod:"+from.Name, "curl", "-fsS", "--fail-early", "-m", "15",
				"--rate", "50/s", "-o", "/dev/null", "-H", "Connection: close", "http://"+service+"/?[1-50]"); code != 0 {
				m.Errorf("at %s, from %s to %s: %s", time.Now().Format(time.StampMilli), from.Cluster, service, said)
				return
			}
		}
	})
	return sync.OnceFunc(func() { close(done); calls.Wait() })
}

// East and west have subnets of one VPC. North has Calico, and south has pod CIDRs per node.
func TestRealPodIPs(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	clusters := []string{"east", "west", "north", "south"}
	b := vpcMesh(t, testbed.Options{Clusters: clusters, Nodes: 1, NetworkOf: map[string]testbed.Network{
		"east": testbed.NetworkAzure, "west": testbed.NetworkAzure, "north": testbed.NetworkCalico,
	}})
	var pods []*testbed.PodStatus
	for _, c := range clusters {
		pods = append(pods, b.server(c, "node1", "a"))
	}
	east := pods[0]
	west := mustState(t, b.bed).Clusters[1]
	node := func(cluster string) string { return b.bed.Internals().NodeNS(cluster, "node1") }

	b.part("pods and nodes reach pods through the tunnel", func(b policyBed) {
		for _, from := range pods {
			for _, to := range pods {
				if from == to {
					continue
				}
				b.talkByRealIP(from, to)
				b.waitServed(node(from.Cluster), to.Address, to.Cluster+"/a")
			}
		}
		b.waitPrinted("east/node1", "east/node1 → west/node1", "observe", "--last", "1000", "--cluster", "west")
	})
	b.part("other machines keep their routes", func(b policyBed) {
		for _, netns := range []string{b.netnsOf(east), node("east"), b.netnsOf(pods[3]), node("south")} {
			b.waitServed(netns, west.VM, "west/vm")
			b.must(host.InNS(netns, func() error {
				conn, err := net.DialTimeout("tcp", netip.AddrPortFrom(west.Nodes[0].Address, ports.Peering).String(), mayTake)
				if err != nil {
					return fmt.Errorf("from %s: %w", netns, err)
				}
				return conn.Close()
			}))
		}
	})
	b.part("Services", func(b policyBed) {
		for _, manifest := range []string{l7Shop(""), shop} {
			b.declare(manifest, clusters...)
			for _, from := range pods {
				b.waitServers(from, b.declare(manifest, from.Cluster)[0], manifest != shop, "east/a", "north/a", "south/a", "west/a")
			}
		}
	})
	b.part("ipBlock", func(b policyBed) {
		b.apply("north", `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: block, namespace: default},
  spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 172.29.1.0/24}}, {ipBlock: {cidr: 10.4.0.0/16}}]}]}}`)
		b.happen(attempt{partyAt("west", b.netnsOf(pods[1]), pods[1].Address), partyAt("north", "", pods[2].Address), "8080", false})
		b.talkByRealIP(east, pods[2])
		b.talkByRealIP(pods[3], pods[2])
	})
	b.part("a deleted pod's IP stays in the mesh", func(b policyBed) {
		ip := pods[1].Address
		_, err := b.bed.DeletePod(b.Context(), "west", "a", 0)
		b.must(err)
		b.eventually("east drops its packets", func() string {
			entries, err := b.agent("east").BPFAddresses(b.Context())
			for _, e := range entries {
				if e.Blackhole && e.Prefix == ip.String()+"/32" {
					return ""
				}
			}
			return fmt.Sprint(entries, err)
		})
		b.wantPrinted(b.command("east/node1", "ip", "route", "show", "dev", "causeway0"), ip.String())
		// A connection that precedes the next pod succeeds on retransmission.
		early := make(chan error)
		go func() {
			early <- host.InNS(b.netnsOf(east), func() error {
				conn, err := net.DialTimeout("tcp", netip.AddrPortFrom(ip, 8080).String(), time.Minute)
				if err == nil {
					conn.Close()
				}
				return err
			})
		}()
		heir := b.serverAt("west", "node1", "heir", "shop", ip)
		if err := <-early; err != nil && !errors.Is(err, syscall.ECONNREFUSED) {
			b.Error(err)
		}
		b.talkByRealIP(east, heir)
	})
	for _, c := range clusters {
		b.command(c+"/node1", "clustermesh", "status", "--wait", "1m")
	}
	b.part("a disconnect removes the routes", func(b policyBed) {
		b.command("east/node1", "clustermesh", "disconnect", "west")
		b.eventually("the route is removed", func() string {
			return b.command("east/node1", "ip", "route", "show", pods[1].Address.String())
		})
	})
}

// A connection with aliases switches to real IPs and back, under traffic.
func TestSetPodIPs(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	calico := map[string]testbed.Network{"west": testbed.NetworkCalico}
	for name, c := range map[string]struct {
		testbed.Options
		east, west, path string
	}{
		"calico":  {testbed.Options{NetworkOf: calico}, "", "10.2.0.0/15", "direct"},
		"one VPC": {testbed.Options{Network: testbed.NetworkAzure, Nodes: 1}, "172.29.1.0/24", "172.29.2.0/24", "direct"},
		"transit": {testbed.Options{NetworkOf: calico, Nodes: 1}, "", "10.2.0.0/16", "transit"},
	} {
		t.Run(name, func(t *testing.T) {
			c.AliasPodIPs = true
			c.Unconnected = true
			b := vpcMesh(t, c.Options)
			east := b.server("east", "node1", "a")
			west := b.server("west", "node1", "a")
			if c.path == "transit" {
				b.configure(identity.NodeName{Cluster: "east", Node: "node1"}, func(c *agent.Config) {
					c.Peering.TransitEndpoints = []string{netip.AddrPortFrom(c.Node.Address, ports.Transit).String()}
				})
				b.command("east/node1", "clustermesh", "status", "--wait", "1m")
			}
			said, code := b.join("east", "west", "--path", c.path)
			t.Log(said)
			if code != 0 {
				t.Fatalf("connect exits with %d", code)
			}
			b.wantPrinted(said, "are not known", "--pod-cidr", "Redis Cluster", "set-pod-ips east real")
			b.waitPrinted("east/node1", "are not known", "peers", "set-pod-ips", "west", "real")
			if c.east != "" {
				b.declarePodCIDRs("east", "", c.east)
			}
			b.declarePodCIDRs("west", "east", c.west)
			b.talkByAlias(east, west)
			b.switchUnderTraffic(east, west)
		})
	}
}

func (b policyBed) switchUnderTraffic(east, west *testbed.PodStatus) {
	// East's clients go through the proxy.
	services := map[*testbed.PodStatus]string{east: b.declare(l7Shop(""), "east")[0], west: b.declare(shop, "west")[0]}
	for _, mode := range []string{"real", "alias"} {
		var idle, ends []func()
		for from, to := range map[*testbed.PodStatus]*testbed.PodStatus{east: west, west: east} {
			b.waitServers(from, services[from], from == east, "east/a", "west/a")
			stop := b.keepCalling(from, services[from])
			b.Cleanup(stop)
			at := b.aliasIn(from.Cluster, to.Cluster, to.Address)
			ends = append(ends, stop)
			idle = append(idle, b.idleConnection(b.netnsOf(from), at),
				b.idleConnection(b.bed.Internals().NodeNS(from.Cluster, "node1"), at))
		}
		former := b.aliasIn("east", "west", west.Address)
		endBusy := b.keepBoth(mayTake, east, west)
		if (former == west.Address) == (mode == "real") {
			b.Fatalf("before the switch to %s, the pod is at %s", mode, former)
		}

		b.setPodIPs("east", "west", mode)
		if now := b.aliasIn("east", "west", west.Address); now == former {
			b.Errorf("after the switch to %s, the pod is still at %s", mode, now)
		}
		b.talkByAlias(east, west)
		b.talkByAlias(west, east)
		b.waitServed(b.netnsOf(east), former, "west/a")
		b.must(udpFrom(b.Context(), b.bed, b.netnsOf(east), netip.AddrPortFrom(former, 8080), 9000))
		for _, c := range []string{"east", "west"} {
			b.configure(identity.NodeName{Cluster: c, Node: "node1"}, func(*agent.Config) {})
			b.command(c+"/node1", "clustermesh", "status", "--wait", "1m")
		}
		for _, use := range idle {
			use()
		}
		endBusy()
		// The proxy's pooled connections may predate west's switch.
		for _, stop := range ends {
			stop()
		}

		endBusy = b.keepBoth(mayTake, east, west)
		b.setPodIPs("east", "west", mode, "--finish")
		endBusy()
		if p := b.peerOf("east", "west"); len(p.SpareAliases) > 0 || (mode == "alias" && len(p.RealCIDRs) > 0) {
			b.Errorf("%v and %v remain", p.SpareAliases, p.RealCIDRs)
		}
		if routes := b.command("east/node1", "ip", "route", "show", "dev", "causeway0", "match", former.String()); routes != "" {
			b.Errorf("the former address is still routed: %s", routes)
		}
	}
}

// One pod is deleted before the client's agent stops, and one while it is down.
func TestDeletedPodsIPStaysInTheMeshAfterARestart(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)

	b := vpcMesh(t, testbed.Options{Nodes: 1, Network: testbed.NetworkAzure})
	client := b.server("east", "node1", "client")
	stays := b.server("west", "node1", "stays")
	before := b.server("west", "node1", "before")
	during := b.server("west", "node1", "during")
	for _, to := range []*testbed.PodStatus{stays, before, during} {
		b.talkByRealIP(client, to)
	}

	remove := func(pod *testbed.PodStatus) {
		_, err := b.bed.DeletePod(t.Context(), "west", pod.Name, 0)
		b.must(err)
	}
	awaitForgotten := func(pod *testbed.PodStatus) {
		b.eventually("east forgets "+pod.Name, func() string {
			entries, err := b.agent("east").BPFAddresses(t.Context())
			b.must(err)
			for _, e := range entries {
				if !e.Blackhole && e.Prefix == pod.Address.String()+"/32" {
					return fmt.Sprint(e)
				}
			}
			return ""
		})
	}

	remove(before)
	awaitForgotten(before)
	eastAgent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(eastAgent)
	remove(during)
	b.start(eastAgent)
	awaitForgotten(during)

	working := pathTo(b.netnsOf(client), stays.Address)
	for _, pod := range []*testbed.PodStatus{before, during} {
		b.wantNoLeak("from a pod to "+pod.Name, pathTo(working.from, pod.Address), working)
		b.wantPrinted(b.command("east/node1", "ip", "route", "get", pod.Address.String()), "causeway0")
	}

	b.talkByRealIP(client, b.serverAt("west", "node1", "heir", "shop", before.Address))
	b.command("east/node1", "clustermesh", "disconnect", "west")
	b.eventually("the route is removed", func() string {
		return b.command("east/node1", "ip", "route", "show", during.Address.String())
	})
}
