package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// vpcMesh starts clusters without Kubernetes, and connects them.
func vpcMesh(t *testing.T, o testbed.Options) policyBed {
	t.Helper()
	testenv.Tools(t, "curl")
	o.Encryption = identity.EncryptInterCluster
	return newPolicyBed(t, o)
}

// serverAt starts a server with the label app, at the given address if it is valid.
func (m *mesh) serverAt(cluster, node, name, app string, at netip.Addr) *testbed.PodStatus {
	m.Helper()
	return m.pod(testbed.PodSpec{
		Cluster: cluster, Node: node, Name: name, Labels: map[string]string{"app": app}, ReadyPort: 8080, Address: at,
		Command: []string{"clustermesh", "testbed", "serve", "--name", cluster + "/" + name},
	})
}

// aliasIn returns the IP at which a cluster sees a peer's address: its alias, or
// itself if the cluster has accepted it as a real IP.
func (m *mesh) aliasIn(cluster, peer string, real netip.Addr) (alias netip.Addr) {
	m.Helper()
	m.eventually(fmt.Sprintf("%s has an alias for %s of %s", cluster, real, peer), func() string {
		p := m.peerOf(cluster, peer)
		alias = p.Aliases.Local(real)
		if alias == real && !routing.Contains(p.RealCIDRs, real) {
			return fmt.Sprint("it has ", p.Aliases)
		}
		return ""
	})
	return alias
}

// waitServed waits until the named server responds at ip, and returns the client
// IP that it saw.
func (m *mesh) waitServed(netns string, ip netip.Addr, name string) (client netip.Addr) {
	m.Helper()
	m.eventually(fmt.Sprintf("%s responds at %s", name, ip), func() string {
		served, err := fetch(netns, netip.AddrPortFrom(ip, 8080).String())
		if err != nil || served.ServedBy != name {
			return fmt.Sprintf("%+v, %v", served, err)
		}
		client = netip.MustParseAddrPort(served.Client).Addr()
		return ""
	})
	return client
}

func (m *mesh) netnsOf(pod *testbed.PodStatus) string {
	return m.bed.Internals().PodNS(pod.Cluster, pod.Name)
}

// talkByAlias checks TCP, fragmented UDP and ICMP between two clusters' pods,
// each of which must see the other's alias IP.
func (m *mesh) talkByAlias(from, to *testbed.PodStatus) {
	m.Helper()
	m.talkByAliasFrom(m.netnsOf(from), from, to)
}

func (m *mesh) talkByAliasFrom(netns string, from, to *testbed.PodStatus) {
	m.Helper()
	at := m.aliasIn(from.Cluster, to.Cluster, to.Address)
	want := m.aliasIn(to.Cluster, from.Cluster, from.Address)
	if got := m.waitServed(netns, at, to.Cluster+"/"+to.Name); got != want {
		m.Errorf("%s/%s sees its client as %s, want %s", to.Cluster, to.Name, got, want)
	}
	if err := udpFrom(m.Context(), m.bed, netns, netip.AddrPortFrom(at, 8080), 9000); err != nil {
		m.Errorf("UDP from %s to %s: %v", from.Cluster, at, err)
	}
	if err := icmpFrom(m.Context(), m.bed, netns, at); err != nil {
		m.Errorf("ICMP from %s to %s: %v", from.Cluster, at, err)
	}
}

// waitServers waits until exactly the named servers respond at a Service's IP.
func (m *mesh) waitServers(from *testbed.PodStatus, service string, l7 bool, want ...string) {
	m.Helper()
	m.eventually(fmt.Sprintf("%q serve %s/%s", want, from.Cluster, from.Name), func() string {
		by, proxied := m.servers(from, addr(service))
		if got := slices.Compact(slices.Sorted(slices.Values(by))); len(by) != 40 || !slices.Equal(got, want) || proxied != l7 {
			return fmt.Sprintf("%d responses from %q, by a proxy: %t", len(by), got, proxied)
		}
		return ""
	})
}

// Two clusters have their pods in one subnet, with east's nodes and a VM.
func TestRoutedByAddress(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	b := vpcMesh(t, testbed.Options{Network: testbed.NetworkAzure, SameRanges: true, AliasPodIPs: true})
	east := b.server("east", "node1", "a")
	west := b.server("west", "node2", "a")
	b.talkByAlias(east, west)
	b.talkByAlias(west, east)
	b.waitServed(b.bed.Internals().NodeNS("east", "node2"), b.aliasIn("east", "west", west.Address), "west/a")
	b.waitServers(east, b.declare(shop, "west", "east")[0], false, "east/a", "west/a")

	b.waitPrinted("east/node1", "pods routed by address in 172.29.0.0/16", "status", "--verbose")
	b.waitPrinted("east/node1", "by address", "node", "list")
	b.waitPrinted("east/node1", "(real: "+west.Address.String()+")", "address", "list", west.Address.String())
	b.waitPrinted("east/node1", b.aliasIn("east", "west", west.Address).String()+":8080) TCP via default/shop  established, east/node1 → west/node2",
		"observe", "--last", "1000", "--cluster", "west")
	b.command("east/node2", "clustermesh", "troubleshoot")

	b.part("a peer cannot capture the VM", func(b policyBed) { b.captureVM(east) })

	b.part("an address moves while its old node's agent and etcd are down", func(b policyBed) {
		trusted := b.serverAt("west", "node2", "trusted", "trusted", netip.Addr{})
		b.serverAt("west", "node1", "other", "other", netip.Addr{}) // so that the identity exists
		b.apply("east", ciliumAbout("shop", "ingress: [{fromEndpoints: [{matchLabels: {app: trusted, io.cilium.k8s.policy.cluster: west}}]}]"))
		b.talkByAlias(trusted, east)
		server := b.aliasIn("west", "east", east.Address)

		down := []testbed.Victim{{Kind: "kvstore", Cluster: "west"}, {Kind: "agent", Cluster: "west", Node: "node2"}}
		for _, v := range down {
			b.kill(v)
		}
		_, err := b.bed.DeletePod(b.Context(), "west", "trusted", 0)
		b.must(err)
		heir := b.serverAt("west", "node1", "heir", "other", trusted.Address)
		check := func() {
			b.Helper()
			b.waitServed(b.netnsOf(east), b.aliasIn("east", "west", heir.Address), "west/heir")
			b.happen(attempt{partyAt("heir", b.netnsOf(heir), heir.Address), partyAt("east/a", "", server), "8080", false})
		}
		check()
		for _, v := range down {
			b.start(v)
		}
		b.command("west/node2", "clustermesh", "status", "--wait", "1m")
		check()
	})
}

// captureVM writes into west's etcd that east's VM is a pod, a node and a
// Service of west. A pod and a node of east must still reach the VM.
func (b policyBed) captureVM(client *testbed.PodStatus) {
	b.Helper()
	cluster, err := clusterOf(mustState(b.T, b.bed), "east")
	b.must(err)
	vm := cluster.VM
	store := b.store("west")
	entry, err := store.Get(b.Context(), identity.NodeKey("west", "node1"))
	b.must(err)
	node, err := identity.DecodeNode(entry.Key, entry.Value)
	b.must(err)
	node.Name = "intruder"
	node.Address = vm
	node.TunnelKeys = nil
	node.GossipKey = nil
	node.Number = node.Number%identity.MaxNodeNumber + 1
	claim := identity.Address{
		Prefix: netip.PrefixFrom(vm, 32), Identity: identity.Compose(node.ClusterID, 300), Node: node.Name, Endpoint: "default/intruder", Claimed: 1, Version: node.Version,
	}
	service := lb.Service{
		Cluster: "west", ClusterID: uint8(node.ClusterID), Name: lb.Name{Namespace: "default", Name: "intruder"}, Global: true, Shared: true, Affinity: lb.AffinityNone,
		ClusterIPs: []netip.Addr{vm}, Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: testbed.VMPort, TargetPort: 8080}}, Selector: map[string]string{"app": "shop"},
	}
	entries := map[string][]byte{
		identity.NodeKey("west", node.Name):      identity.EncodeNode(node),
		identity.ClaimKey("west", node.Name, vm): identity.EncodeAddress(claim),
		lb.ServiceKey("west", service.Name):      lb.EncodeService(service),
	}
	for key, value := range entries {
		b.must(store.Put(b.Context(), key, value))
	}
	local := b.agent("east")
	b.eventually("east's kernel has the claim", func() string {
		if known, err := local.BPFAddresses(b.Context()); !strings.Contains(fmt.Sprint(known), "default/intruder") {
			return fmt.Sprint(known, err)
		}
		return ""
	})
	b.waitPrinted("east/node1", "intruder", "service", "list")
	for _, netns := range []string{b.netnsOf(client), b.bed.Internals().NodeNS("east", "node1")} {
		if served, err := fetch(netns, netip.AddrPortFrom(vm, testbed.VMPort).String()); err != nil || served.ServedBy != "east/vm" {
			b.Errorf("at the VM's address, %s gets %+v, %v", netns, served, err)
		}
	}
	for key := range entries {
		b.must(store.Delete(b.Context(), key))
	}
}

// Calico, Azure CNI and an ordinary cluster in one mesh.
func TestRoutedByAddressInAMixedMesh(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	clusters := []string{"east", "west", "north"}
	b := vpcMesh(t, testbed.Options{Clusters: clusters, AliasPodIPs: true, NetworkOf: map[string]testbed.Network{"east": testbed.NetworkAzure, "west": testbed.NetworkCalico}})
	pods := []*testbed.PodStatus{b.server("east", "node1", "a"), b.server("west", "node2", "a"), b.server("north", "node1", "a")}
	allTalk := func() {
		b.Helper()
		for _, from := range pods {
			for _, to := range pods {
				if from != to {
					b.talkByAlias(from, to)
				}
			}
		}
	}
	allTalk()
	services := map[string]string{}
	for _, manifest := range []string{l7Shop(""), shop} {
		for _, c := range clusters {
			services[c] = b.declare(manifest, c)[0]
		}
		for _, from := range pods {
			b.waitServers(from, services[from.Cluster], manifest != shop, "east/a", "north/a", "west/a")
		}
	}

	// A restarted node keeps its number, and so its tunnel addresses.
	number := func() string {
		_, rest, _ := strings.Cut(b.command("east/node1", "clustermesh", "status", "--verbose", "--wait", "1m"), "node number")
		return strings.Fields(rest)[0]
	}
	before := number()
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(agent)
	b.waitServed(b.netnsOf(pods[1]), b.aliasIn("west", "east", pods[0].Address), "east/a")
	b.start(agent)
	if after := number(); after != before {
		t.Errorf("the node's number changed from %s to %s", before, after)
	}
	b.rotate("east/node1")
	allTalk()

	b.kill(testbed.Victim{Kind: "node", Cluster: "west", Node: "node2"})
	b.waitServers(pods[0], services["east"], false, "east/a", "north/a")
	b.kill(testbed.Victim{Kind: "cluster", Cluster: "east"})
	b.waitServers(pods[2], services["north"], false, "north/a")
}

// The test-bed's VPC has no IPv6, so this test adds the pods' IPv6 addresses itself.
func TestRoutedByAddressDualStack(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "ip")
	t.Parallel()
	b := vpcMesh(t, testbed.Options{Nodes: 1, AliasPodIPs: true, NetworkOf: map[string]testbed.Network{"east": testbed.NetworkAzure}})
	b.configure(identity.NodeName{Cluster: "east", Node: "node1"}, func(c *agent.Config) {
		c.Cluster.ServiceCIDRs = append(c.Cluster.ServiceCIDRs, netip.MustParsePrefix("fd00:77::/112"))
	})
	east := b.server("east", "node1", "a")
	west := b.server("west", "node1", "a")
	east.Address6 = addr("2001:db8:1:2::7")
	b.command("east/pod:a", "sh", "-ec", "ip address add "+east.Address6.String()+" dev eth0 nodad; "+
		"ip neighbour add fe80::1 lladdr aa:aa:aa:aa:aa:aa dev eth0; ip -6 route add default via fe80::1 dev eth0")
	b.must(b.agent("east").DeleteEndpoint(b.Context(), "default", "a"))
	_, err := b.agent("east").AddEndpoint(b.Context(), api.EndpointRequest{
		Name: "a", NetNS: host.NetnsPath(b.netnsOf(east)), Labels: map[string]string{"app": "shop"}, Addresses: []netip.Addr{east.Address, east.Address6},
	})
	b.must(err)
	b.declare(shop, "east")
	check := func(talk func(from, to *testbed.PodStatus)) {
		for range 2 {
			talk(east, west)
			talk(west, east)
			east.Address, east.Address6, west.Address, west.Address6 = east.Address6, east.Address, west.Address6, west.Address
		}
		b.waitServers(west, b.declare(shop, "west")[1], false, "east/a", "west/a")
	}
	check(b.talkByAlias)

	idle := []func(){
		b.idleConnection(b.netnsOf(west), b.aliasIn("west", "east", east.Address6)),
		b.idleConnection(b.netnsOf(east), b.aliasIn("east", "west", west.Address6)),
	}
	b.declarePodCIDRs("east", "west", "172.29.1.0/24", "2001:db8::/32")
	b.setPodIPs("east", "west", "real", "--force") // A VPC's IPv6 CIDR is public.
	check(b.talkByRealIP)
	b.waitServed(b.bed.Internals().NodeNS("west", "node1"), east.Address, "east/a")
	for _, use := range idle {
		use()
	}
}
