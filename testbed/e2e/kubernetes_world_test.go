package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"golang.org/x/net/icmp"
	v4 "golang.org/x/net/ipv4"
	v6 "golang.org/x/net/ipv6"
)

const worldPod = `{apiVersion: v1, kind: Pod, metadata: {name: world-NODE, labels: {app: world}}, spec: {
  nodeName: NODE, terminationGracePeriodSeconds: 0, containers: [{name: client, image: agnhost}]}}
---
`

// An external host has routes only to the nodes. Pods still reach it by name,
// with any payload size and protocol.
func TestKubernetesWorld(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	k := kubernetesBed(t)
	for _, c := range []string{"east", "west"} {
		k.apply(c, strings.ReplaceAll(worldPod, "NODE", "node1")+strings.ReplaceAll(worldPod, "NODE", "node2"))
	}
	for _, c := range mustState(t, k.bed).Clusters {
		k.kubectl("--context", c.Name, "wait", "--for=condition=Ready", "pods", "-l", "app=world", inTime)
		for i, n := range c.Nodes {
			t.Run(c.Name+"/"+n.Name, func(t *testing.T) {
				p := &worldClient{kube: &kube{T: t, bed: k.bed}, cluster: c.Name, pod: "world-" + n.Name}
				for f, node := range plan.PublicAddresses(c.ID, i+1) {
					p.reaches(f, node.Addr())
				}
			})
		}
	}
	t.Run("the manual's nft shows the rules", func(t *testing.T) {
		command := regexp.MustCompile("nft list [^`]+").FindString(readPage(t, "../../docs/use/cni.md"))
		out, err := k.clustermesh(append([]string{"testbed", "exec", "--dir", k.bed.Dir(), "east/node1", "--"}, strings.Fields(command)...)...)
		if err != nil || !strings.Contains(out, "masquerade") {
			t.Errorf("%q: %v\n%s", command, err, out)
		}
	})
	t.Run("while an agent is killed and started", func(t *testing.T) {
		reachWorldThroughRestarts(&kube{T: t, bed: k.bed})
	})
}

func TestKubernetesWorldWithBPFMasquerading(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	k := kubernetesBed(t)
	east := mustState(t, k.bed).Clusters[0]
	enable := func(on bool) {
		for _, n := range east.Nodes {
			at := identity.NodeName{Cluster: east.Name, Node: n.Name}
			(&mesh{T: t, bed: k.bed}).configure(at, func(c *agent.Config) { c.Masquerade.BPF = on })
		}
	}
	defer enable(false)
	enable(true)
	k.apply(east.Name, strings.ReplaceAll(worldPod, "NODE", "node1"))
	k.kubectl("--context", east.Name, "wait", "--for=condition=Ready", "pod/world-node1", inTime)
	p := &worldClient{kube: k, cluster: east.Name, pod: "world-node1", inBPF: true}
	for f, node := range plan.PublicAddresses(east.ID, 1) {
		p.reaches(f, node.Addr())
	}
	reachWorldThroughRestarts(k)
}

func reachWorldThroughRestarts(k *kube) {
	const rate = 100
	m := &kubeMesh{kube: k, namespace: "default"}
	stop := m.send("east", "http://"+plan.WorldWeb+"/", rate)
	began := time.Now()
	node := m.in("east", "get", "pod", "traffic", "-o", "jsonpath={.spec.nodeName}")
	for range 5 {
		v := testbed.Victim{Kind: "agent", Cluster: "east", Node: node}
		if err := k.bed.Kill(k.Context(), v); err != nil {
			k.Fatal(err)
		}
		if err := k.bed.Start(k.Context(), v); err != nil {
			k.Fatal(err)
		}
	}
	lasted := time.Since(began)
	m.wantAllAnswered("while an agent was killed and started 5 times", stop(), rate, lasted)
}

// worldClient is a pod that connects to the external host.
type worldClient struct {
	*kube
	cluster, pod string
	inBPF        bool // its node has masquerade.bpf
}

func (p *worldClient) curl(family int, args ...string) string {
	p.Helper()
	return p.kubectl(append([]string{"--context", p.cluster, "exec", p.pod, "--", "curl", "-sS", "--max-time", "60", []string{"-4", "-6"}[family]}, args...)...)
}

// reaches checks a pod's egress over IPv4 (0) or IPv6 (1), and that it is
// masqueraded.
func (p *worldClient) reaches(family int, node netip.Addr) {
	p.Helper()
	const much = 100_000_000
	var served testbed.Served
	if err := json.Unmarshal([]byte(p.curl(family, "http://"+plan.WorldWeb+"/")), &served); err != nil {
		p.Fatal(err)
	}
	if client, err := netip.ParseAddrPort(served.Client); err != nil || client.Addr() != node || client.Port() < 32768 != p.inBPF {
		p.Errorf("the external host sees %s; want %s, and a port below 32768: %t", served.Client, node, p.inBPF)
	}
	if got := p.curl(family, "-o", "/dev/null", "-w", "%{size_download}", fmt.Sprintf("http://%s/bytes/%d", plan.WorldWeb, much)); got != fmt.Sprint(much) {
		p.Errorf("%s bytes came down, want %d", got, much)
	}
	up := fmt.Sprintf("head -c %d /dev/zero | curl -sS %s -T - http://%s/upload", much, []string{"-4", "-6"}[family], plan.WorldWeb)
	if got := p.kubectl("--context", p.cluster, "exec", p.pod, "--", "sh", "-c", up); got != fmt.Sprint(much) {
		p.Errorf("%s bytes went up, want %d", got, much)
	}
	netns := p.netns()
	for _, size := range []int{1, 1400, 1500, 9000, 60000} {
		if err := udpFrom(p.Context(), p.bed, netns, netip.AddrPortFrom(plan.WorldHosts[family], 7), size); err != nil {
			p.Errorf("%d bytes by UDP to %s: %v", size, plan.WorldHosts[family], err)
		}
	}
	if err := icmpFrom(p.Context(), p.bed, netns, plan.WorldHosts[family]); err != nil {
		p.Errorf("an ICMP echo to %s: %v", plan.WorldHosts[family], err)
	}
}

// netns is the pod's network namespace.
func (p *worldClient) netns() string {
	p.Helper()
	address := p.kubectl("--context", p.cluster, "get", "pod", p.pod, "-o", "jsonpath={.status.podIP}")
	names, err := p.bed.Internals().ListNS()
	if err != nil {
		p.Fatal(err)
	}
	for _, name := range names {
		var all []net.Addr
		if strings.Contains(name, p.cluster+"-pod-") && host.InNS(name, func() (err error) { all, err = net.InterfaceAddrs(); return err }) == nil &&
			slices.ContainsFunc(all, func(a net.Addr) bool { return strings.HasPrefix(a.String(), address+"/") }) {
			return name
		}
	}
	p.Fatalf("no network namespace has the address %s of pod %s", address, p.pod)
	return ""
}

// udpFrom sends a packet until it comes back whole: packets may be lost, as on any network.
func udpFrom(ctx context.Context, b *testbed.Bed, netns string, to netip.AddrPort, size int) error {
	conn, err := b.Internals().DialIn(ctx, netns, "udp", to.String())
	if err != nil {
		return err
	}
	defer conn.Close()
	sent := bytes.Repeat([]byte("w"), size)
	got := make([]byte, 1<<16)
	for range 5 {
		if _, err := conn.Write(sent); err != nil {
			return err
		}
		if err := conn.SetReadDeadline(time.Now().Add(time.Second)); err != nil {
			return err
		}
		n, failed := conn.Read(got)
		if failed == nil && bytes.Equal(got[:n], sent) {
			return nil
		}
		err = fmt.Errorf("%d bytes came back, %w", n, failed)
	}
	return err
}

// icmpFrom pings until it gets a reply.
func icmpFrom(ctx context.Context, b *testbed.Bed, netns string, to netip.Addr) error {
	network := "ip4:icmp"
	kind := icmp.Type(v4.ICMPTypeEcho)
	answer := icmp.Type(v4.ICMPTypeEchoReply)
	if to.Is6() {
		network = "ip6:ipv6-icmp"
		kind = v6.ICMPTypeEchoRequest
		answer = v6.ICMPTypeEchoReply
	}
	conn, err := b.Internals().DialIn(ctx, netns, network, to.String())
	if err != nil {
		return err
	}
	defer conn.Close()
	ask, err := (&icmp.Message{Type: kind, Body: &icmp.Echo{ID: os.Getpid() & 0xffff, Seq: 1, Data: []byte("world")}}).Marshal(nil)
	if err != nil {
		return err
	}
	got := make([]byte, 1500)
	for range 5 {
		if _, err := conn.Write(ask); err != nil {
			return err
		}
		if err := conn.SetReadDeadline(time.Now().Add(time.Second)); err != nil {
			return err
		}
		n, _, failed := conn.(net.PacketConn).ReadFrom(got) // without the header of IPv4
		if failed != nil {
			err = failed
			continue
		}
		if reply, failed := icmp.ParseMessage(answer.Protocol(), got[:n]); failed == nil && reply.Type == answer {
			return nil
		}
		err = fmt.Errorf("another message came: %x", got[:n])
	}
	return err
}

// An API server reaches pods from where there is no way to them, as a cloud's does.
func TestKubernetesPodProxy(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	k := kubernetesBed(t)
	k.apply("east", `{apiVersion: v1, kind: Pod, metadata: {name: proxied}, spec: {terminationGracePeriodSeconds: 0, containers: [
  {name: web, image: agnhost, args: [netexec], readinessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 1, timeoutSeconds: 10}}]}}`)
	k.kubectl("--context", "east", "wait", "--for=condition=Ready", "pod/proxied", inTime)
	if got := k.kubectl("--context", "east", "get", "--raw", "/api/v1/namespaces/default/pods/proxied:8080/proxy/hostname"); got != "proxied" {
		t.Errorf("by the API server's proxy: %q", got)
	}
	address := k.kubectl("--context", "east", "get", "pod", "proxied", "-o", "jsonpath={.status.podIP}")
	if out, code := run(t, k.bed, "east/kvstore", "curl", "-sS", "-m", "2", "http://"+address+":8080/"); code == 0 {
		t.Errorf("the control plane's machine has a way to pods: %s", out)
	}
}
