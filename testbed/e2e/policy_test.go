package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"

	"golang.org/x/sys/unix"
)

const closedBothWays = "policyTypes: [Ingress, Egress]"

// Attempts to bypass a policy, and bugs reported for other implementations.
func TestPolicies(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{EncryptionOf: map[string]identity.Encryption{"east": "inter-cluster"}})
	bank := b.party("east/default/bank", "node1", "port.causeway.io/api=TCP-7001")
	teller := b.party("east/default/teller", "node1")
	visitor := b.party("east/default/visitor", "node2", "port.causeway.io/api=TCP-7002")
	twin := b.party("west/default/visitor", "node1")
	node1 := b.node("east", 0)
	node2 := b.node("east", 1)
	world := b.outsider("east")

	b.part("an open connection ends with its permission, and the pod's own go on", func(b policyBed) {
		listener, _ := b.listen(bank, 7100)
		pump, err := visitor.dial("tcp", netip.AddrPortFrom(bank.v4, 7100), mayTake)
		b.must(err)
		defer pump.Close()
		tank, err := listener.Accept()
		b.must(err)
		defer tank.Close()
		visitors, _ := b.listen(visitor, 7100)
		own, err := bank.dial("tcp", netip.AddrPortFrom(visitor.v6, 7100), mayTake)
		b.must(err)
		defer own.Close()
		called, err := visitors.Accept()
		b.must(err)
		defer called.Close()
		arrives := func(from, to net.Conn, within time.Duration) bool {
			from.Write([]byte("x"))
			to.SetReadDeadline(time.Now().Add(within))
			_, err := to.Read(make([]byte, 1))
			return err == nil
		}
		b.apply("east", about("bank", "policyTypes: [Ingress]"))
		if arrives(tank, pump, silence) || arrives(pump, tank, silence) {
			b.Error("the connection to the pod goes on")
		}
		if !arrives(called, own, mayTake) {
			b.Error("the pod's own connection is cut")
		}
		b.deleteAll()
		if !arrives(tank, pump, mayTake) {
			b.Error("the connection does not go on without the policy")
		}
	})
	b.part("so does one that an earlier policy allowed", func(b policyBed) {
		b.apply("east", about("bank", "ingress: [{ports: [{port: 7001}]}]"))
		conn, err := visitor.dial("tcp", netip.AddrPortFrom(bank.v4, 7001), mayTake)
		b.must(err)
		defer conn.Close()
		b.must(echo(conn, 1, mayTake))
		b.apply("east", about("bank", "ingress: [{ports: [{port: 7002}]}]"))
		if echo(conn, 1, silence) == nil {
			b.Error("the connection goes on")
		}
	})
	b.part("a rule means the pod's port, not the service's", func(b policyBed) {
		const manifest = `{apiVersion: v1, kind: Service, metadata: {name: counter}, spec: {selector: {app: bank}, ports: [{port: 80, targetPort: 7001}]}}`
		counter := b.declare(manifest, "east")[0]
		// The test's own sockets are in no pod's cgroup, where services are translated.
		connects := func(within time.Duration) bool {
			_, code := run(b.T, b.bed, "east/pod:teller", "timeout", fmt.Sprint(within.Seconds()), "bash", "-c", "echo >/dev/tcp/"+counter+"/80")
			return code == 0
		}
		b.eventually("the service answers", func() string { return map[bool]string{false: "it does not"}[connects(mayTake)] })
		b.apply("east", about("teller", "egress: [{to: [{podSelector: {}}], ports: [{port: 80}]}]"))
		if connects(2 * silence) {
			b.Error("the service's port allows it")
		}
		b.waitPrinted("east/node1", "it allows port 80/TCP, and this is 7001/TCP", "policy", "explain", "teller", "service/counter:80")
		b.apply("east", about("teller", "egress: [{to: [{podSelector: {}}], ports: [{port: 7001}]}]"))
		if !connects(mayTake) {
			b.Error("the pod's port does not allow it")
		}
	})
	b.part("pods by their range", func(b policyBed) {
		b.apply("east", about("bank", "ingress: [{from: [{ipBlock: {cidr: 10.1.1.0/24}}, {ipBlock: {cidr: '::/0'}}]}]"))
		b.want(attempt{teller, bank, "7001", true}, attempt{visitor, bank, "7001", false}, attempt{visitor, bank, "7001/udp6", true})
		b.apply("east", about("bank", fmt.Sprintf("ingress: [{from: [{ipBlock: {cidr: 10.1.1.0/24, except: [%s/32]}}]}]", teller.v4)))
		b.want(attempt{teller, bank, "7001", false})
		b.apply("east", written("NetworkPolicy", "second", fmt.Sprintf("podSelector: {}, ingress: [{from: [{ipBlock: {cidr: %s/32}}]}]", teller.v4)))
		b.want(attempt{teller, bank, "7001", true})
		b.deleteAll()
		b.apply("east", ciliumAbout("bank", "ingress: [{fromCIDR: [10.1.1.0/24]}], egress: [{toCIDR: [0.0.0.0/0]}]"))
		b.want(attempt{teller, bank, "7001", false}, attempt{bank, world, "7001", true}, attempt{bank, node2, "7001", false})
	})
	b.part("one name, two ports", func(b policyBed) {
		b.apply("east", about("teller", "policyTypes: [Egress], egress: [{ports: [{port: api}]}]"))
		b.want(attempt{teller, bank, "7001", true}, attempt{teller, bank, "7002", false}, attempt{teller, visitor, "7002", true}, attempt{teller, visitor, "7001", false})
	})
	b.part("denying one port leaves its neighbour", func(b policyBed) {
		b.apply("east", ciliumAbout("teller", `egress: [{toPorts: [{ports: [{port: "7001", protocol: TCP}, {port: "7002", protocol: TCP}]}]}], egressDeny: [{toPorts: [{ports: [{port: "7001"}]}]}]`))
		for _, port := range []string{"7001", "7002", "7003", "7001/udp", "7002/udp"} {
			b.want(attempt{teller, visitor, port, port == "7002"})
		}
	})
	b.part("a closed pod is reached by its node alone", func(b policyBed) {
		b.apply("east", about("bank", closedBothWays))
		b.want(attempt{node1, bank, "7001", true}, attempt{node1, bank, "7001/udp", true}, attempt{node2, bank, "7001", false},
			attempt{twin, bank, "7001/tcp6", false}, attempt{bank, node1, "7001", false}, attempt{bank, world, "7001/udp", false})
		b.waitPrinted("east/node1", "isolated by NetworkPolicy default/bank", "bpf", "drops")
	})
	b.part("selectors mean the own cluster", func(b policyBed) {
		b.apply("east", about("bank", "ingress: [{from: [{podSelector: {matchLabels: {app: visitor}}}]}]"))
		liar := b.party("west/default/liar", "node2", "io.cilium.k8s.policy.cluster=east")
		b.want(attempt{visitor, bank, "7001", true}, attempt{twin, bank, "7001", false})
		said, _ := b.typed("", "explain", "west/default/visitor", "bank:7001")
		b.wantPrinted(said, "denied at east/node1", "near miss: spec.ingress[0] of NetworkPolicy default/bank", "this pod is in west")
		b.apply("east", about("bank", "ingress: [{from: [{podSelector: {}}]}]"))
		b.want(attempt{liar, bank, "7001", false})
		b.apply("east", about("bank", "ingress: [{from: [{namespaceSelector: {matchLabels: {team: a, io.cilium.k8s.policy.cluster: west}}}]}]"))
		b.want(attempt{twin, bank, "7001", false})
		b.apply("west", "{apiVersion: v1, kind: Namespace, metadata: {name: default, labels: {team: a}}}")
		b.want(attempt{twin, bank, "7001", true}, attempt{visitor, bank, "7001", false})
	})
	b.part("authentication takes WireGuard", func(b policyBed) {
		b.apply("east", ciliumAbout("bank", "ingress: [{fromEntities: [all], authentication: {mode: required}}]"))
		b.want(attempt{teller, bank, "7001", true}, attempt{twin, bank, "7001/udp", true}, attempt{visitor, bank, "7001", false})
		b.waitPrinted("east/node1", "such as east/node2, are not encrypted", "policy", "status")
	})
	b.part("ICMP", func(b policyBed) {
		b.apply("east", ciliumAbout("bank", `ingress: [{}], egress: [{icmps: [{fields: [{type: EchoRequest}]}]}, {toPorts: [{ports: [{port: "9"}]}]}]`))
		if !bank.pings(twin.v4, mayTake) || bank.pings(twin.v6, silence) || twin.pings(bank.v4, silence) {
			b.Error("the pod's echoes of IPv4 are to be answered, and no others")
		}
		for _, to := range []netip.Addr{twin.v4, twin.v6, world.v4} {
			conn, err := bank.dial("udp", netip.AddrPortFrom(to, 9), mayTake)
			b.must(err)
			if err := echo(conn, 1, mayTake); err == nil || !strings.Contains(err.Error(), "refused") {
				b.Errorf("the error about a datagram to %s does not arrive: %v", to, err)
			}
			conn.Close()
		}
	})
	b.part("neither extension headers nor marks hide a port", func(b policyBed) {
		b.apply("east", ciliumAbout("teller", `enableDefaultDeny: {egress: false}, egressDeny: [{toPorts: [{ports: [{port: "7001"}]}]}]`))
		for port, within := range map[uint16]time.Duration{7001: silence, 7002: mayTake} {
			conn, err := teller.dial("udp", netip.AddrPortFrom(visitor.v6, port), within)
			b.must(err)
			raw, _ := conn.(*net.UDPConn).SyscallConn()
			raw.Control(func(fd uintptr) {
				b.must(unix.SetsockoptString(int(fd), unix.SOL_IPV6, unix.IPV6_DSTOPTS, "\x00\x00\x01\x04\x00\x00\x00\x00"))
				b.must(unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, 0xca000002))
			})
			for _, size := range []int{10, 3000} {
				if err := echo(conn, size, within); (err == nil) != (port == 7002) {
					b.Errorf("%d bytes to port %d: %v", size, port, err)
				}
			}
			conn.Close()
		}
	})
	b.part("tried, audited, and refused", func(b policyBed) {
		b.happen(attempt{visitor, bank, "7003", true}, attempt{bank, world, "7003", true})
		closed := about("bank", closedBothWays)
		said, code := b.typed(closed, "try", "-f", "-", "--node", "east/node1", "--dir", b.bed.Dir())
		b.wantPrinted(fmt.Sprint(said, "code ", code), "cut at ingress", "east/default/visitor", "cut at egress", world.name, "7003/TCP", "code 1")
		b.apply("east", strings.Replace(closed, "name: bank", `name: bank, annotations: {causeway.io/audit: "true"}`, 1))
		b.want(attempt{visitor, bank, "7003", true})
		b.waitPrinted("east/node1", "audited at ingress: the pod is isolated by NetworkPolicy default/bank", "policy", "drops")
		said, _ = b.typed(closed+"\n---\n"+ciliumAbout("teller", "egress: [{toGroups: []}]"), "apply", "-f", "-")
		b.wantPrinted(said, "stdin:", "CiliumNetworkPolicy default/teller", "spec.egress[0].toGroups")
		b.want(attempt{visitor, bank, "7003", true})
		b.apply("east", closed)
		b.want(attempt{visitor, bank, "7003", false})
		said, _ = b.typed(about("bank", "ingress: [{}]"), "try", "-f", "-")
		b.wantPrinted(said, "opened at ingress")
	})
	b.part("a namespace on the command line", func(b policyBed) {
		closed := about("bank", closedBothWays)
		for _, step := range [][2]string{
			{"try -f - -n shop", "no connection from the last hour would be affected"},
			{"apply -f - -n shop", "NetworkPolicy shop/bank created"},
			{"delete bank", `"bank" not found`},
			{"delete networkpolicy/bank -n shop", "NetworkPolicy shop/bank deleted"},
		} {
			said, _ := b.typed(closed, append(strings.Fields(step[0]), "--node", "east/node1", "--dir", b.bed.Dir())...)
			b.wantPrinted(said, step[1])
		}
		said, _ := b.typed(written("NetworkPolicy", "bank, namespace: web", "podSelector: {}"), "apply", "-f", "-", "-n", "shop")
		b.wantPrinted(said, `NetworkPolicy web/bank: metadata.namespace is not "shop"`)
	})
	b.part("rules that find no room close the pod", func(b policyBed) {
		var peers, ports []string
		for i := range 600 {
			peers = append(peers, fmt.Sprintf("192.0.%d.%d", i/256, i%256))
			ports = append(ports, fmt.Sprintf("{port: '%d', protocol: TCP}", i+1))
		}
		b.apply("east", ciliumAbout("bank", fmt.Sprintf("ingress: [{fromEntities: [all]}], ingressDeny: [{fromCIDR: [%s], toPorts: [{ports: [%s]}]}]", strings.Join(peers, ","), strings.Join(ports, ","))))
		b.happen(attempt{teller, bank, "7001", false}, attempt{node1, bank, "7001", true}, attempt{teller, visitor, "7001", true})
		b.waitPrinted("east/node1", "pod default/bank is cut off", "status", "--verbose")
	})
	b.part("10,000 rules", func(b policyBed) {
		rules := []string{"{from: [{podSelector: {matchLabels: {app: teller}}}]}"}
		for i := range 10_000 {
			rules = append(rules, fmt.Sprintf("{from: [{podSelector: {matchLabels: {app: a%d}}}], ports: [{port: %d}]}", i, i+1))
		}
		b.apply("east", about("bank", "ingress: ["+strings.Join(rules, ",")+"]"))
		b.want(attempt{teller, bank, "7001", true}, attempt{visitor, bank, "7001", false})
	})
}

func (p *party) pings(to netip.Addr, within time.Duration) bool {
	network := "ip4:icmp"
	request := []byte{8, 0, 0xf7, 0xfe, 0, 1, 0, 0}
	if to.Is6() {
		network = "ip6:ipv6-icmp"
		request = []byte{128, 0, 0, 0, 0, 1, 0, 0}
	}
	return host.InNS(p.netns, func() error {
		conn, err := net.Dial(network, to.String())
		if err != nil {
			return err
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(within))
		conn.Write(request)
		_, err = conn.Read(make([]byte, 100))
		return err
	}) == nil
}

// Policies apply from a pod's first packet, and through restarts of agents and etcd.
func TestPoliciesHold(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	vault := b.party("east/default/vault", "node1")
	friend := b.party("east/default/friend", "node1", "role=friend")
	thief := b.party("east/default/thief", "node1")
	branch := b.party("west/default/vault", "node1")
	local := b.party("west/default/friend", "node1", "role=friend")
	const shared = "vault, annotations: {causeway.io/share: west}"
	allowing := func(selector string) string {
		return written("NetworkPolicy", shared, "podSelector: {matchLabels: {app: vault}}, ingress: [{from: [{podSelector: {matchLabels: {"+selector+"}}}]}]")
	}
	b.apply("east", allowing("app: friend"))
	b.want(attempt{thief, branch, "7001", true})
	b.waitPrinted("east/node1", "west: NotAccepted", "policy", "status")
	b.command("west/node1", "clustermesh", "policy", "accept", "east")
	b.waitPrinted("east/node1", "west: InForce", "policy", "status", "--wait", "1m")
	holds := []attempt{{friend, vault, "7001", true}, {thief, vault, "7001", false}, {local, branch, "7001", true}, {friend, branch, "7001", false}}
	b.want(holds...)

	// Both are on one node, so no datagram gets lost by chance.
	stop := make(chan struct{})
	done := make(chan error)
	go func() { done <- keepTrying(stop, friend, thief, vault) }()
	for i := range 20 {
		b.apply("east", allowing([]string{"role: friend", "app: friend"}[i%2]))
	}
	store := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	b.kill(store)
	for _, cluster := range []string{"east", "west"} {
		b.kill(testbed.Victim{Kind: "agent", Cluster: cluster, Node: "node1"})
		b.start(testbed.Victim{Kind: "agent", Cluster: cluster, Node: "node1"})
		pod := b.pod(testbed.PodSpec{Cluster: cluster, Node: "node1", Name: "second", Labels: map[string]string{"app": "vault"}, Command: []string{"sleep", "infinity"}})
		second := b.echoing(&party{name: cluster + "/default/second", netns: b.bed.Internals().PodNS(cluster, "second"), v4: pod.Address})
		holds = append(holds, attempt{thief, second, "7001", false}, attempt{friend, second, "7001", cluster == "east"})
	}
	b.happen(holds...)
	b.start(store)
	b.await("east")
	b.wantConnected("east", "west")
	b.kill(store)
	b.must(os.RemoveAll(b.bed.Internals().Path("east", "kvstore", "data")))
	b.start(store)
	if s := b.await("east"); len(s.Policies) != 1 {
		t.Errorf("a store that was wiped has %+v", s)
	}
	b.happen(holds...)
	close(stop)
	b.must(<-done)

	b.command("west/node1", "clustermesh", "policy", "accept", "east", "--undo")
	b.happen(attempt{thief, branch, "7001", true})
}

// keepTrying opens connections until stopped. All from one party must succeed,
// and none from the other.
func keepTrying(stop <-chan struct{}, allowed, denied, to *party) error {
	at := netip.AddrPortFrom(to.v4, partyPorts[0])
	never, err := denied.dial("udp", at, mayTake)
	if err != nil {
		return err
	}
	defer never.Close()
	for {
		conn, err := allowed.dial("udp", at, mayTake)
		if err == nil {
			err = echo(conn, 1, mayTake)
			conn.Close()
		}
		if err != nil {
			return fmt.Errorf("%s was not answered for a moment: %w", allowed.name, err)
		}
		if echo(never, 1, time.Millisecond) == nil {
			return fmt.Errorf("%s was answered for a moment", denied.name)
		}
		select {
		case <-stop:
			return nil
		default:
		}
	}
}

// Pods whose first process sends at once, each with an identity that is new.
func TestPoliciesOfNewPods(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	testenv.Measures(t)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	sink := b.party("west/default/sink", "node1")
	tcp, udp := b.listen(sink, 7100)
	b.apply("west", about("sink", "ingress: [{ports: [{protocol: UDP}]}, {from: [{podSelector: {matchLabels: {role: job, io.cilium.k8s.policy.cluster: east}}}]}]"))
	b.apply("east", written("NetworkPolicy", "jobs", "podSelector: {}, egress: [{ports: [{protocol: TCP}]}]"))
	script := fmt.Sprintf("echo x >/dev/udp/%[1]s/7100; echo x >/dev/tcp/%[1]s/7100; exec sleep infinity", sink.v4)
	for i := range 50 {
		name := fmt.Sprint("job", i)
		b.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: name, Labels: map[string]string{"role": "job", "app": name}, Command: []string{"bash", "-c", script}})
		tcp.(*net.TCPListener).SetDeadline(time.Now().Add(mayTake))
		conn, err := tcp.Accept()
		b.must(err)
		conn.Close()
	}
	udp.SetReadDeadline(time.Now().Add(silence))
	if _, from, err := udp.ReadFrom(make([]byte, 10)); err == nil {
		t.Errorf("a datagram of %s got out", from)
	}
	lost, err := b.agent("west").PolicyDrops(t.Context())
	b.must(err)
	promiseNone(t, "first SYNs of 50 new pods that are lost under a policy that allows them", len(lost))
}
