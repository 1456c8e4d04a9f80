package e2e

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed"
)

// markedPath leads from a network namespace to a server's TCP and UDP port.
type markedPath struct {
	from string
	to   netip.AddrPort
}

func pathTo(from string, ip netip.Addr) markedPath {
	return markedPath{from, netip.AddrPortFrom(ip, backendPort)}
}

// echoMarked exchanges about size bytes of markers in each direction. It never
// repeats a datagram.
func echoMarked(conn net.Conn, marker string, size int) error {
	text := strings.Repeat(marker, size/len(marker)+1)[:size]
	_ = conn.SetDeadline(time.Now().Add(15 * time.Second))
	if conn.LocalAddr().Network() == "udp" {
		if _, err := io.WriteString(conn, text); err != nil {
			return err
		}
		_, err := io.ReadFull(conn, make([]byte, size))
		return err
	}
	if _, err := fmt.Fprintf(conn, "GET /%s HTTP/1.1\r\nHost: shop\r\n\r\n", text); err != nil {
		return err
	}
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(response.Body)
	if err == nil && !bytes.Contains(body, []byte(text)) {
		err = fmt.Errorf("the response lacks the markers: %.100q", body)
	}
	return err
}

func (m *mesh) dialPath(p markedPath, network string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(m.Context(), 15*time.Second)
	defer cancel()
	return m.bed.Internals().DialIn(ctx, p.from, network, p.to.String())
}

// usePath sends small packets, some above the tunnel's MTU, and some above the pods'.
func (m *mesh) usePath(p markedPath, marker string) error {
	return m.echoSizes(p, marker, everyDatagramSize...)
}

// fullDatagram is a UDP payload that fits a pod's MTU only without encryption.
const fullDatagram = 1400

// everyDatagramSize has a small, a full-size and a fragmented UDP payload.
var everyDatagramSize = []int{100, fullDatagram, 4000}

// echoSizes exchanges a TCP stream, and datagrams of these sizes.
func (m *mesh) echoSizes(p markedPath, marker string, datagrams ...int) error {
	for network, sizes := range map[string][]int{"tcp": {30_000}, "udp": datagrams} {
		conn, err := m.dialPath(p, network)
		if err != nil {
			return err
		}
		defer conn.Close()
		for _, size := range sizes {
			sent := time.Now()
			if err := echoMarked(conn, marker, size); err != nil {
				return fmt.Errorf("%d bytes, sent at %s: %w", size, sent.Format(time.StampMilli), err)
			}
		}
	}
	return nil
}

// wantOnWire checks that each path works, and whether the underlay sees its payload.
func (m *mesh) wantOnWire(plaintext bool, paths map[string]markedPath) {
	m.Helper()
	for name, p := range paths {
		marker := newMarker()
		end := m.wiretap(marker)
		err := m.usePath(p, marker)
		if seen := end(); err != nil || seen.missed > 0 || seen.marked > 0 != plaintext {
			m.Errorf("%s: want plaintext %t, got the error %v and %v", name, plaintext, err, seen)
		}
	}
}

// wantNoLeak sends datagrams that need not arrive.
func (m *mesh) wantNoLeak(what string, p, working markedPath) {
	m.Helper()
	marker := newMarker()
	end := m.wiretap(marker)
	conn, err := m.dialPath(p, "udp")
	if err != nil {
		m.Fatal(err)
	}
	defer conn.Close()
	for range 5 {
		_, _ = io.WriteString(conn, marker)
		_ = m.usePath(working, newMarker()) // gives the datagram time to cross
	}
	if seen := end(); seen.marked > 0 {
		m.Errorf("%s: %v", what, seen)
	}
}

// withoutLoss uses each path during a change, with an open connection and new ones.
func (m *mesh) withoutLoss(what string, paths map[string]markedPath, change func()) {
	m.Helper()
	m.withoutLossOf(everyDatagramSize, what, paths, change)
}

// withoutLossOf is withoutLoss with UDP payloads of the given sizes.
func (m *mesh) withoutLossOf(datagrams []int, what string, paths map[string]markedPath, change func()) {
	m.Helper()
	ctx, stop := context.WithCancel(m.Context())
	var senders sync.WaitGroup
	defer senders.Wait()
	defer stop()
	for name, p := range paths {
		open, err := m.dialPath(p, "tcp")
		if err != nil {
			m.Fatalf("%s: %v", name, err)
		}
		senders.Go(func() {
			defer open.Close()
			for err == nil && wait.Sleep(ctx, 100*time.Millisecond) {
				if err = echoMarked(open, "open", 10_000); err == nil {
					err = m.echoSizes(p, "new", datagrams...)
				}
			}
			if err != nil {
				m.Errorf("%s, while %s: %v", name, what, err)
			}
		})
	}
	change()
}

// awaitWire waits until a change of the mode has reached a path in both directions.
func (m *mesh) awaitWire(plaintext bool, p markedPath) {
	m.Helper()
	m.awaitWireWith(everyDatagramSize, plaintext, p)
}

// awaitWireWith is awaitWire with UDP payloads of the given sizes.
func (m *mesh) awaitWireWith(datagrams []int, plaintext bool, p markedPath) {
	m.Helper()
	m.eventually(fmt.Sprint("plaintext on the wire is ", plaintext), func() string {
		marker := newMarker()
		end := m.wiretap(marker)
		err := m.echoSizes(p, marker, datagrams...)
		if seen := end(); err != nil || seen.marked > 0 != plaintext {
			return fmt.Sprint(err, seen)
		}
		return ""
	})
}

// wantPluginPolicy stands in for a primary plugin's NetworkPolicy, with a rule in the
// forward hook of either node.
func (m *mesh) wantPluginPolicy(p markedPath, server netip.Addr) {
	m.Helper()
	for _, node := range []string{"east/node1", "east/node2"} {
		m.command(node, "nft", "add table ip netpol; add chain ip netpol f { type filter hook forward priority 0; }; "+
			"add rule ip netpol f ct state new ip daddr "+server.String()+" drop")
		if _, err := fetch(p.from, p.to.String()); err == nil {
			m.Errorf("a request bypassed the primary plugin's rule on %s", node)
		}
		m.command(node, "nft", "delete table ip netpol")
	}
}

func TestChainedEncryption(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	testenv.Tools(t, "ip", "nft")
	for _, network := range []testbed.Network{testbed.NetworkCalico, testbed.NetworkAzure} {
		t.Run(string(network), func(t *testing.T) {
			parallel(t)
			testChainedEncryption(t, network)
		})
	}
}

func testChainedEncryption(t *testing.T, network testbed.Network) {
	m := sameRanges(t, testbed.Options{Clusters: []string{"east"}, Nodes: 2, Network: network})
	a := m.server("east", "node1", "a")
	b := m.server("east", "node2", "b")
	pods := pathTo(m.netnsOf(a), b.Address)
	node1 := m.bed.Internals().NodeNS("east", "node1")
	paths := map[string]markedPath{
		"pod to pod": pods, "the other way": pathTo(m.netnsOf(b), a.Address), "node to pod": pathTo(node1, b.Address),
	}
	setMode := func(node string, mode identity.Encryption) {
		m.configure(identity.NodeName{Cluster: "east", Node: node}, func(c *agent.Config) {
			c.Encryption.Mode = mode
			c.Cluster.ExclusivePodCIDRs = true // An installation detects that from Calico's pools.
			if network == testbed.NetworkAzure {
				usePodSubnet(c)
			}
		})
	}
	m.wantOnWire(true, paths)
	m.withoutLoss("switching on", paths, func() {
		setMode("node1", identity.EncryptAll)
		m.waitPrinted("east/node1", "pod traffic with node node2 is not encrypted", "status", "--verbose")
		setMode("node2", identity.EncryptAll)
		m.awaitWire(false, paths["node to pod"])
	})
	m.wantOnWire(false, paths)
	m.wantPluginPolicy(pods, b.Address)
	if got := m.waitServed(pods.from, b.Address, "east/b"); got != a.Address {
		t.Errorf("the server sees its client as %s, want %s", got, a.Address)
	}
	m.waitServed(pods.from, mustState(t, m.bed).Clusters[0].VM, "east/vm")

	// Nothing reads this device, which like IP-in-IP has no Ethernet header.
	m.command("east/node1", "sh", "-ec", "ip tuntap add l3 mode tun; ip link set l3 up; ip route add "+b.Address.String()+" dev l3")
	m.waitServed(pods.from, b.Address, "east/b")
	m.wantOnWire(false, map[string]markedPath{"through an L3 device": pods})
	m.command("east/node1", "ip", "link", "delete", "l3")

	end := m.wiretap("openopen")
	m.withoutLoss("an agent is down", paths, func() {
		victim := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
		m.kill(victim)
		c := m.server("east", "node2", "c")
		m.wantOnWire(false, map[string]markedPath{"from a new pod": pathTo(m.netnsOf(c), a.Address)})
		m.awaitWire(false, pathTo(pods.from, m.server("east", "node2", "d").Address))
		m.start(victim)
		m.rotate("east/node1")
		if _, err := m.bed.DeletePod(t.Context(), "east", "c", 0); err != nil {
			t.Fatal(err)
		}
		m.wantNoLeak("to a deleted pod", pathTo(pods.from, c.Address), pods)
	})
	if seen := end(); seen.marked > 0 {
		t.Errorf("through a restart and a key rotation: %v", seen)
	}
	m.wantNoLeak("to an unknown pod", pathTo(pods.from, b.Address.Next().Next().Next().Next()), pods)

	m.command("east/node2", "nft", "add table ip fw; add chain ip fw i { type filter hook input priority 0; }; "+
		"add rule ip fw i udp dport 51871-51872 drop")
	if _, err := fetch(pods.from, pods.to.String()); err == nil {
		t.Error("a request passed while WireGuard was blocked")
	}
	m.waitPrinted("east/node1", "(WireGuard)", "status", "--verbose")
	m.command("east/node2", "nft", "delete table ip fw")
	m.waitServed(pods.from, b.Address, "east/b")
	m.eventually("status is ok", func() string {
		if out, code := run(t, m.bed, "east/node1", "clustermesh", "status"); code != 0 {
			return out
		}
		return ""
	})

	m.withoutLoss("switching off", paths, func() {
		setMode("node1", identity.EncryptInterCluster)
		m.awaitWire(true, pods)
		setMode("node2", identity.EncryptInterCluster)
	})
	m.wantOnWire(true, paths)
}

// The pods have the upper half of the VPC's subnet, as if that were a subnet of their own.
const podSubnet = "172.29.1.128/25"

func usePodSubnet(c *agent.Config) {
	c.Cluster.PodCIDRs = []netip.Prefix{netip.MustParsePrefix(podSubnet)}
	c.Cluster.ExclusivePodCIDRs = true
}

func TestUnknownPodsGetNoPlaintext(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	testenv.Tools(t, "nft")
	parallel(t)

	m := sameRanges(t, testbed.Options{Clusters: []string{"east"}, Nodes: 2, Network: testbed.NetworkAzure})
	a := m.server("east", "node1", "a")
	b := m.server("east", "node2", "b")
	pods := pathTo(m.netnsOf(a), b.Address)
	configure := func(change func(*agent.Config)) {
		for _, node := range []string{"node1", "node2"} {
			m.configure(identity.NodeName{Cluster: "east", Node: node}, change)
		}
		m.awaitWire(false, pods)
	}

	configure(func(c *agent.Config) {
		c.Encryption.Mode = identity.EncryptAll
		usePodSubnet(c)
	})
	if status := m.command("east/node1", "clustermesh", "status", "--verbose", "--wait", "1m"); strings.Contains(status, "not encrypted") {
		t.Errorf("status warns:\n%s", status)
	}
	m.waitServed(pods.from, mustState(t, m.bed).Clusters[0].VM, "east/vm")

	// Without its agent, and with no packet from the other node, node1 learns of no pod.
	m.kill(testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"})
	m.command("east/node1", "nft", "add table ip fw; add chain ip fw i { type filter hook input priority 0; }; "+
		"add rule ip fw i udp dport 51871-51872 drop")
	unknown := pathTo(pods.from, m.server("east", "node2", "new").Address)
	m.wantNoLeak("to an unknown pod", unknown, pathTo(pods.from, mustState(t, m.bed).Clusters[0].VM))

	m.command("east/node1", "nft", "delete table ip fw")
	m.start(testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"})
	m.awaitWire(false, unknown)
}

const encryptedPod = `{apiVersion: v1, kind: Pod, metadata: {name: %[1]s, labels: {app: %[1]s}}, spec: {nodeName: %[2]s,
  terminationGracePeriodSeconds: 1, containers: [{name: web, image: causeway/serve, args: [--name, %[1]s]}]}}
---
`

const encryptedService = `{apiVersion: v1, kind: Service, metadata: {name: %[1]s, annotations: {service.cilium.io/global: "%[4]t"}},
  spec: {type: NodePort, selector: {app: b}, externalTrafficPolicy: %[3]s,
  ports: [{name: tcp, port: 8080, nodePort: %[2]d}, {name: udp, port: 8080, nodePort: %[2]d, protocol: UDP}]}}
---
`

// The real plugins and kube-proxy, with pod CIDRs and masquerading, and with neither.
func TestKubernetesChainedEncryption(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	testenv.Tools(t, "nft")
	for _, network := range []testbed.Network{testbed.NetworkChained, testbed.NetworkAWS} {
		t.Run(string(network), func(t *testing.T) {
			parallel(t)
			testKubernetesChainedEncryption(t, network)
		})
	}
}

func testKubernetesChainedEncryption(t *testing.T, network testbed.Network) {
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east"}, Nodes: 2, Bare: true, Network: network})
	m := &mesh{T: t, bed: k.bed}
	defer func() {
		if t.Failed() {
			out, _ := k.clustermesh("observe", "--context", "east", "--verdict", "dropped", "--last", "50")
			t.Logf("drops:\n%s", out)
		}
	}()
	ipsOf := func(pod string) []string {
		k.kubectl("wait", "--for=condition=Ready", "pod/"+pod, inTime)
		return strings.Fields(k.kubectl("get", "pod", pod, "-o", "jsonpath={.status.podIPs[*].ip}"))
	}
	// On AWS, b and c are on different ENIs.
	k.apply("east", fmt.Sprintf(encryptedPod, "a", "node1")+fmt.Sprintf(encryptedPod, "b", "node2")+
		fmt.Sprintf(encryptedPod, "c", "node2")+fmt.Sprintf(encryptedService, "b", 30080, "Cluster", false)+
		fmt.Sprintf(encryptedService, "local", 30081, "Local", false)+fmt.Sprintf(encryptedService, "global", 30082, "Cluster", true)+
		strings.Replace(fmt.Sprintf(encryptedService, "c", 30083, "Local", false), "app: b", "app: c", 1))
	k.must("install", "--context", "east", "--mode", "chained", "--etcd-members", "1")
	ipsOf("a")
	client := (&worldClient{kube: k, cluster: "east", pod: "a"}).netns()
	b := ipsOf("b")
	c := ipsOf("c")
	cluster := mustState(t, k.bed).Clusters[0]
	node1 := k.bed.Internals().NodeNS("east", "node1")
	nodePort := func(from string, node int, port uint16) markedPath {
		return markedPath{from, netip.AddrPortFrom(cluster.Nodes[node].Address, port)}
	}
	service := pathTo(client, addr(k.kubectl("get", "service", "b", "-o", "jsonpath={.spec.clusterIP}")))
	inside := map[string]markedPath{
		"ClusterIP": service, "node to ClusterIP": {node1, service.to}, "own node's port": nodePort(client, 0, 30080),
	}
	for _, ip := range append(c, b...) {
		inside["pod to "+ip] = pathTo(client, addr(ip))
	}
	machine := k.bed.Internals().KVStoreNS("east") // on the nodes' network
	outside := map[string]markedPath{
		"forwarding node port": nodePort(machine, 0, 30080), "local node port": nodePort(machine, 1, 30081),
		"global node port": nodePort(machine, 0, 30082),
	}
	if network == testbed.NetworkAWS {
		inside["other node's port"], inside["other node's global port"] = nodePort(client, 1, 30081), nodePort(client, 1, 30082)
		inside["its port for the other ENI"] = nodePort(client, 1, 30083)
		balancer := k.bed.Internals().NodeNS("east", "vm")
		outside["IP target b"], outside["IP target c"] = pathTo(balancer, addr(b[0])), pathTo(balancer, addr(c[0]))
	}
	m.awaitWire(true, service)
	m.wantOnWire(true, inside)
	upgrade := func(mode string) {
		m.withoutLoss("switching to "+mode, outside, func() {
			m.withoutLoss("switching to "+mode, inside, func() {
				k.must("upgrade", "--context", "east", "--encryption", mode)
				m.awaitWire(mode != "all", service)
			})
		})
		m.wantOnWire(mode != "all", inside)
		m.wantOnWire(true, outside)
	}

	if network == testbed.NetworkAWS {
		if out, err := k.clustermesh("upgrade", "--context", "east", "--encryption", "all"); err == nil ||
			!strings.Contains(out+err.Error(), "plaintext") {
			t.Errorf("encryption all without pod subnets: got the error %v and:\n%s", err, out)
		}
		k.must("upgrade", "--context", "east", "--pod-cidr", podSubnet, "--exclusive-pod-cidrs")
	}

	upgrade("all")
	m.wantPluginPolicy(service, addr(b[0]))
	k.apply("east", fmt.Sprintf(encryptedPod, "new", "node2"))
	fresh := pathTo(client, addr(ipsOf("new")[0]))
	m.wantNoLeak("to a new pod", fresh, service)
	m.awaitWire(false, fresh)
	k.awaitOutput(func() (string, error) { return k.clustermesh("status", "--verbose", "--context", "east") }, "encryption all")
	upgrade("inter-cluster")
	if network == testbed.NetworkAWS {
		upgrade("all")
		m.withoutLoss("uninstalling", map[string]markedPath{"ClusterIP": service}, func() {
			k.must("uninstall", "--context", "east", "--yes")
		})
	}
}

func TestChainedClusterReportsItsBlockedTunnel(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	testenv.Tools(t, "nft")
	parallel(t)
	m := sameRanges(t, testbed.Options{
		Clusters: []string{"east"}, Nodes: 2, Network: testbed.NetworkCalico, Encryption: identity.EncryptInterCluster,
	})

	// Calico has the default port.
	m.command("east/node2", "nft", "table inet blocked { chain in { type filter hook prerouting priority -300; udp dport 4799 drop; }; }")
	m.waitPrinted("east/node1", "UDP port 4799 (VXLAN)", "status", "--verbose")
}

// The proxy's requests leave the primary plugin's network for the tunnel, and must not lose its encryption.
func TestTunnelIsEncryptedBesideThePluginsWireGuard(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	testenv.Tools(t, "ip")
	parallel(t)
	m := sameRanges(t, testbed.Options{
		Clusters: []string{"east"}, Nodes: 2, Network: testbed.NetworkCalico, Encryption: identity.EncryptInterCluster,
	})
	client := m.server("east", "node1", "client")
	m.serverAt("east", "node2", "cart", "cart", netip.Addr{})

	api := m.bed.Client("east", "node1")
	defer api.Close()
	services, err := api.ApplyServices(t.Context(), []byte(cartServices))
	if err != nil {
		t.Fatal(err)
	}
	proxied := markedPath{m.netnsOf(client), netip.AddrPortFrom(netip.MustParseAddr(services[1].ClusterIPs[0]), 80)}
	awaitWire := func(plaintext bool) {
		m.eventually(fmt.Sprint("plaintext on the wire is ", plaintext), func() string {
			conn, err := m.dialPath(proxied, "tcp")
			if err != nil {
				return err.Error()
			}
			defer conn.Close()

			marker := newMarker()
			end := m.wiretap(marker)
			err = echoMarked(conn, marker, 1000)
			if seen := end(); err != nil || seen.marked > 0 != plaintext {
				return fmt.Sprint(err, seen)
			}
			return ""
		})
	}

	// The kernel may lack WireGuard, and only the device's name counts.
	m.command("east/node2", "ip", "tuntap", "add", "vpn0", "mode", "tun")
	awaitWire(true)

	m.command("east/node2", "ip", "tuntap", "add", "wireguard.cali", "mode", "tun")
	awaitWire(false)

	m.command("east/node2", "ip", "link", "delete", "wireguard.cali")
	awaitWire(true)
}
