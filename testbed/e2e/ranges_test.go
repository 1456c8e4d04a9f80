package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/agent"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// sameRanges starts unconnected single-node clusters with the same CIDRs.
func sameRanges(t *testing.T, o testbed.Options) *mesh {
	t.Helper()
	testenv.Bed(t)
	var err error
	if o.Binary, err = realBinary(); err != nil {
		t.Fatal(err)
	}
	o.SameRanges = true
	o.Unconnected = true
	o.Nodes = max(o.Nodes, 1)
	return &mesh{T: t, bed: mustUp(t, o)}
}

// join runs both peering commands, and returns the output of connect. The clusters introduce
// their peers, unless the flags have --introduce=false.
func (m *mesh) join(to, cluster string, flags ...string) (said string, code int) {
	m.Helper()
	token := strings.TrimSpace(m.command(to+"/node1", "sh", "-c", "clustermesh token create --introduce 2>/dev/null"))

	args := append([]string{"clustermesh", "connect", token, "-v"}, flags...)
	if !slices.Contains(flags, "--introduce=false") {
		args = append(args, "--introduce")
	}
	return run(m.T, m.bed, cluster+"/node1", args...)
}

func (m *mesh) wantPrinted(said string, parts ...string) {
	m.Helper()
	for _, part := range parts {
		if !strings.Contains(said, part) {
			m.Errorf("%q is not in:\n%s", part, said)
		}
	}
}

// waitPrinted waits until a command's output on a node contains a text, ignoring
// its exit code.
func (m *mesh) waitPrinted(node, part string, args ...string) {
	m.Helper()
	m.eventually(fmt.Sprintf("%v on %s says %q", args, node, part), func() string {
		if out, _ := run(m.T, m.bed, node, append([]string{"clustermesh"}, args...)...); !strings.Contains(out, part) {
			return "it says " + out
		}
		return ""
	})
}

// talk connects servers of two clusters over TCP, UDP and ICMP in both IP
// families. Each sees the other's alias.
func (m *mesh) talk(from, to *testbed.PodStatus) {
	m.Helper()
	m.talkFrom(m.bed.Internals().PodNS(from.Cluster, from.Name), from, to)
}

func (m *mesh) talkFrom(netns string, from, to *testbed.PodStatus) {
	m.Helper()
	for _, pair := range [][2]netip.Addr{{from.Address, to.Address}, {from.Address6, to.Address6}} {
		var at netip.AddrPort
		m.eventually(fmt.Sprintf("%s asks %s of %s", from.Cluster, pair[1], to.Cluster), func() string {
			at = netip.AddrPortFrom(m.peerOf(from.Cluster, to.Cluster).Aliases.Local(pair[1]), 8080)
			served, err := fetch(netns, at.String())
			client, _ := netip.ParseAddrPort(served.Client)
			want := m.peerOf(to.Cluster, from.Cluster).Aliases.Local(pair[0])
			if err != nil || served.ServedBy != to.Cluster+"/"+to.Name || client.Addr() != want {
				return fmt.Sprintf("at %s: %+v, %v; want the client %s", at, served, err, want)
			}
			return ""
		})
		for _, size := range []int{1, 9000} {
			if err := udpFrom(m.Context(), m.bed, netns, at, size); err != nil {
				m.Errorf("%d bytes by UDP from %s to %s: %v", size, from.Cluster, at, err)
			}
		}
		if err := icmpFrom(m.Context(), m.bed, netns, at.Addr()); err != nil {
			m.Errorf("an ICMP echo from %s to %s: %v", from.Cluster, at.Addr(), err)
		}
	}
}

func (m *mesh) allTalk(pods ...*testbed.PodStatus) {
	m.Helper()
	for _, from := range pods {
		for _, to := range pods {
			if from.Cluster != to.Cluster {
				m.talk(from, to)
			}
		}
	}
}

// declare applies a service in clusters, and returns its addresses in the last one.
func (m *mesh) declare(manifest string, clusters ...string) (addresses []string) {
	m.Helper()
	for _, c := range clusters {
		client := m.bed.Client(c, "node1")
		results, err := client.ApplyServices(m.Context(), []byte(manifest))
		client.Close()
		if err != nil {
			m.Fatal(err)
		}
		addresses = results[0].ClusterIPs
	}
	return addresses
}

// servers returns the backends of 40 requests with distinct User headers, and
// whether the requests were proxied.
func (m *mesh) servers(from *testbed.PodStatus, address netip.Addr) (by []string, proxied bool) {
	argv := []string{"curl"}
	for user := range 40 {
		argv = append(argv, "-sSig", "-m", "5", "-H", fmt.Sprint("User: ", user), "-H", "Connection: close", "http://"+netip.AddrPortFrom(address, 80).String(), "--next")
	}
	out, _ := run(m.T, m.bed, from.Cluster+"/pod:"+from.Name, argv[:len(argv)-1]...)
	for line := range strings.Lines(out) {
		if name, ok := strings.CutPrefix(line, testbed.ServedByHeader+": "); ok {
			by = append(by, strings.TrimSpace(name))
		}
	}
	return by, strings.Contains(out, "X-Forwarded-For")
}

// Three clusters with the same CIDRs. West and north do not encrypt between them.
func TestSameRanges(t *testing.T) {
	testenv.Default(t)
	testenv.Measures(t)
	testenv.Tools(t, "curl")
	t.Parallel()
	clusters := []string{"east", "west", "north"}
	m := sameRanges(t, testbed.Options{Clusters: clusters, Encryption: identity.EncryptOff, EncryptionOf: map[string]identity.Encryption{"east": identity.EncryptAll}})
	var pods []*testbed.PodStatus
	for _, c := range clusters {
		pods = append(pods, m.server(c, "node1", "shop"))
	}
	east := pods[0]
	west := pods[1]
	if east.Address != west.Address || east.Address6 != pods[2].Address6 {
		t.Fatalf("the pods' addresses differ: %v, %v, %v", east, west, pods[2])
	}
	began := time.Now()
	said, _ := m.join("east", "west")
	promiseWithin(t, "joining two clusters that have the same ranges", time.Since(began), 5*time.Second)
	m.wantPrinted(said, "10.1.0.0/16 of east overlaps another cluster's CIDR: west will use the alias 244.0.0.0/16", "connected with east")
	m.connect("east", "north")
	m.allTalk(pods...)

	var service netip.Addr
	for _, manifest := range []string{shop, l7Shop(`, causeway.io/l7-hash: "header:User", causeway.io/l7-health: "http:/"`)} {
		for _, text := range m.declare(manifest, clusters...) {
			service = addr(text)
			m.eventually("all clusters serve "+text, func() string {
				here, proxied := m.servers(east, m.peerOf("east", "west").Aliases.Local(service))
				there, _ := m.servers(west, service)
				distinct := slices.Compact(slices.Sorted(slices.Values(here)))
				// A hash leads to one backend, wherever the client is.
				if len(here)+len(there) != 80 || len(distinct) != 3 || proxied != (manifest != shop) || (proxied && !slices.Equal(here, there)) {
					return fmt.Sprintf("by a proxy: %v\nin east %q\nin west %q", proxied, here, there)
				}
				return ""
			})
		}
	}
	m.waitPrinted("east/node1", "west: 10.1.0.0/16 is 244.0.0.0/16 (alias)", "peers")
	m.waitPrinted("east/node1", "244.0.1.4/32 (real: 10.1.1.4)", "address", "list", "10.1.1.4")
	m.waitPrinted("east/node1", "(real: "+service.String()+")", "service", "list", "-o", "wide")
	m.waitPrinted("east/node1", "in east, west's 10.1.0.0/16 is 244.0.0.0/16", "top")

	// Without etcd, a cluster announces a new pod by gossip.
	m.rotate("east/node1")
	m.kill(testbed.Victim{Kind: "kvstore", Cluster: "west"})
	late := m.server("west", "node1", "late")
	m.waitPrinted("east/node1", "default/late", "address", "list", late.Address.String())
	m.talk(east, late)
}

// setCIDRs changes the IPv4 CIDRs of a cluster and of the named nodes.
func (m *mesh) setCIDRs(cluster, pods string, nodes map[string]string) {
	m.Helper()
	for _, node := range m.nodesOf(cluster) {
		m.configure(identity.NodeName{Cluster: cluster, Node: node}, func(c *agent.Config) {
			c.Cluster.PodCIDRs[0] = netip.MustParsePrefix(pods)
			if own := nodes[node]; own != "" {
				c.Node.PodCIDRs[0] = netip.MustParsePrefix(own)
			}
		})
	}
}

// North's CIDR is part of west's. Only east knows both, so neither can detect
// that its tunnel addresses collide. Then they are connected.
func TestRangesOfAThirdCluster(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	testenv.Tools(t, "curl")
	t.Parallel()
	m := apart(t, 1, "east", "west", "north")
	m.setCIDRs("north", "10.2.0.0/20", map[string]string{"node1": "10.2.1.0/24"})
	east := m.server("east", "node1", "a")
	west := m.server("west", "node1", "a")
	north := m.server("north", "node1", "a")
	m.connect("east", "west")
	said, _ := m.join("east", "north", "--introduce=false")
	m.wantPrinted(said, "east will assign aliases to the overlapping CIDRs of north", "connected with east")
	m.allTalk(east, west)
	m.allTalk(east, north)
	m.disconnect("north", "east")
	m.connect("east", "north")
	m.allTalk(east, west, north)
	if got := fmt.Sprint(m.peerOf("east", "west").Aliases, "|", m.peerOf("north", "west").Aliases); got != "|10.2.0.0/16 is 244.0.0.0/16" {
		t.Errorf("west in east and in north: %s", got)
	}
}

// apart starts unconnected clusters with distinct CIDRs and no pods.
func apart(t *testing.T, nodes int, clusters ...string) *mesh {
	t.Helper()
	testenv.Bed(t)
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	return &mesh{T: t, bed: mustUp(t, testbed.Options{Binary: program, Clusters: clusters, Nodes: nodes, Unconnected: true})}
}

// West's CIDR grows to cover east's while they are connected.
func TestRangeGrows(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "curl")
	t.Parallel()
	m := apart(t, 2, "east", "west")
	m.connect("east", "west")
	east := m.server("east", "node1", "a")
	old := m.server("west", "node1", "a")
	m.setCIDRs("west", "10.0.0.0/14", map[string]string{"node2": "10.1.1.0/24"})
	m.allTalk(east, old, m.server("west", "node2", "b"))
	if got := m.peerOf("east", "west").Aliases.String(); got != "10.0.0.0/15 is 244.0.0.0/15, 10.3.0.0/16 is 244.2.0.0/16" {
		t.Errorf("in east, west's %s; want what it had before to keep its name", got)
	}
	for _, node := range []string{"east/node2", "west/node2"} {
		m.command(node, "clustermesh", "status", "--wait", "1m")
	}
}

func TestLocalNamesAreGuarded(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "ip")
	t.Parallel()
	m := sameRanges(t, testbed.Options{Encryption: identity.EncryptInterCluster})
	east := m.server("east", "node1", "a")
	west := m.server("west", "node1", "a")
	m.command("east/node1", "ip", "route", "add", "244.0.0.0/7", "dev", "eth0", "table", "52")
	said, code := m.join("east", "west")
	m.wantPrinted(said, "add an unused CIDR to peering.aliases of east", "244.0.0.0/7 is in use (node node1 has a route to it)")
	if code != 1 || m.peerOf("west", "east") != nil {
		t.Fatalf("connect ended with %d", code)
	}
	node := identity.NodeName{Cluster: "east", Node: "node1"}
	m.configure(node, func(c *agent.Config) {
		c.Peering.Aliases = []netip.Prefix{netip.MustParsePrefix("10.200.0.0/15"), netip.MustParsePrefix("fd77::/32")}
	})
	m.command("east/node1", "clustermesh", "status", "--wait", "1m")
	m.connect("east", "west")

	store := m.store("east")
	key := records.PeerKey("west")
	record, err := store.Get(t.Context(), key)
	if err == nil {
		err = store.Put(t.Context(), key, []byte(strings.Replace(string(record.Value), "10.200.0.0/16", "10.77.0.0/16", 1)))
	}
	if err != nil {
		t.Fatal(err)
	}
	m.command("east/node1", "ip", "route", "add", "10.200.9.0/24", "dev", "eth0")
	// The aliases in use survive a restart of the agent, which is then unhealthy.
	m.kill(testbed.Victim{Kind: "agent", Cluster: node.Cluster, Node: node.Node})
	if _, err := m.bed.Internals().LaunchAgent(t.Context(), mustState(t, m.bed), node.Cluster, node.Node); err != nil {
		t.Fatal(err)
	}
	m.waitPrinted("east/node1", "the aliases of cluster west were edited manually", "status", "--verbose")
	m.waitPrinted("east/node1", "10.200.0.0/16, the alias of west's 10.1.0.0/16, hides addresses in 10.200.9.0/24", "status", "--verbose")
	m.allTalk(east, west)
}
