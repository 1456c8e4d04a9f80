package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/neighbours"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// The coexistence tests share a test-bed and undo their changes. The test with
// Cilium is in datapath/, because it must run without tcx.

// coexistenceDir holds that test-bed. It is fixed, so that a run cleans up after a
// killed one.
var coexistenceDir = filepath.Join(os.TempDir(), "cw-neighbours-test")

// coexistenceBed is a mesh of two clusters with a node each.
type coexistenceBed struct {
	*mesh
	// l7 is a service at L7, in front of the same servers as shop, as east's clients name it.
	l7 string
	// client is the network namespace of a pod in east whose identity has kube-proxy's bit.
	client string
}

var sharedCoexistenceBed *coexistenceBed

// beside returns the shared test-bed, starting it on first use.
func beside(t *testing.T) *coexistenceBed {
	t.Helper()
	if sharedCoexistenceBed == nil {
		n := &coexistenceBed{mesh: newMeshOf(t, testbed.Options{Dir: coexistenceDir, Nodes: 1, Ephemeral: true})}
		n.applyL7()
		n.findClient()
		sharedCoexistenceBed = n
	}
	n := *sharedCoexistenceBed
	n.mesh = &mesh{T: t, bed: n.bed, shop: n.shop}
	return &n
}

func (n *coexistenceBed) applyL7() {
	for _, c := range []string{"west", "east"} {
		client := n.bed.Client(c, "node1")
		results, err := client.ApplyServices(n.Context(), []byte(strings.Replace(l7Shop(""), "name: shop\n", "name: shop-l7\n", 1)))
		client.Close()
		if err != nil {
			n.Fatal(err)
		}
		n.l7 = fmt.Sprintf("%s:80", results[0].ClusterIPs[0])
	}
}

// findClient starts pods until one's identity has kube-proxy's mark bit, as half
// of all identities do.
func (n *coexistenceBed) findClient() {
	client := n.bed.Client("east", "node1")
	defer client.Close()
	for i := range 20 {
		name := fmt.Sprintf("client-%d", i)
		n.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: name, Labels: map[string]string{"app": name}, Command: []string{"sleep", "infinity"}})
		endpoints, err := client.Endpoints(n.Context())
		if err != nil {
			n.Fatal(err)
		}
		for _, e := range endpoints {
			if e.Name == name && e.Identity&neighbours.KubeProxyBit != 0 {
				n.client = n.bed.Internals().PodNS("east", name)
				return
			}
		}
	}
	n.Fatal("no identity of 20 has bit 14")
}

// with has a neighbour's rules on all nodes until the test ends.
func (n *coexistenceBed) with(rules neighbours.Rules) {
	n.Helper()
	run := func(node string, commands [][]string) {
		n.Helper()
		at, err := testbed.ParseTarget(node)
		if err != nil {
			n.Fatal(err)
		}
		for _, argv := range commands {
			var out strings.Builder
			if code, err := n.bed.Exec(context.WithoutCancel(n.Context()), at, argv, testbed.Stdio{Out: &out, Err: &out}); err != nil || code != 0 {
				n.Errorf("%s: %q ended with %d, %v: %s", node, argv, code, err, out.String())
			}
		}
	}
	for _, node := range []string{"east/node1", "west/node1"} {
		run(node, rules.Add)
		n.Cleanup(func() { run(node, rules.Remove) })
	}
}

// fetch sends a request from a network namespace, and returns the backend and
// the client address that it saw.
func fetch(from, address string) (served testbed.Served, err error) {
	err = host.InNS(from, func() error {
		conn, err := net.DialTimeout("tcp", address, 3*time.Second)
		if err != nil {
			return err
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(10 * time.Second))
		if _, err := fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n"); err != nil {
			return err
		}
		answer, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			return err
		}
		defer answer.Body.Close()
		return json.NewDecoder(answer.Body).Decode(&served)
	})
	return served, err
}

// works checks that L4 and L7 Services reach both clusters, and that a node
// reaches its pods.
func (n *coexistenceBed) works() {
	n.Helper()
	for _, c := range []string{"east", "west"} {
		r, err := n.load(n.Context(), c, 100, 500*time.Millisecond)
		n.wantAll(r, err, "east", "west")
	}
	by := map[string]int{}
	n.eventually("both clusters answer at L7", func() string {
		served, err := fetch(n.client, n.l7)
		if err != nil {
			return err.Error()
		}
		cluster, _, _ := strings.Cut(served.ServedBy, "/")
		// The first address of the node's pods, which its proxy connects from.
		if host, _, _ := net.SplitHostPort(served.Client); host != "10.1.1.1" {
			n.Fatalf("%s takes the client for %s, want the proxy's 10.1.1.1", served.ServedBy, served.Client)
		}
		by[cluster]++
		if by["east"] == 0 || by["west"] == 0 {
			return fmt.Sprintf("answers were from %v", by)
		}
		return ""
	})
	n.nodeReaches("shop-node1")
}

// nodeReaches checks that a pod in east responds to its node.
func (n *coexistenceBed) nodeReaches(name string) {
	n.Helper()
	client := n.bed.Client("east", "node1")
	defer client.Close()
	endpoints, err := client.Endpoints(n.Context())
	if err != nil {
		n.Fatal(err)
	}
	for _, e := range endpoints {
		if e.Name != name {
			continue
		}
		if _, err := fetch(n.bed.Internals().NodeNS("east", "node1"), netip.AddrPortFrom(e.Address, 8080).String()); err != nil {
			n.Errorf("the node does not reach its pod: %v", err)
		}
		return
	}
	n.Errorf("there is no pod %s", name)
}

// TestBesideCalico: Calico clears bits of packets' marks before anybody else sees them.
func TestBesideCalico(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "ip", "nft", "iptables-legacy")
	for name, rules := range map[string]neighbours.Rules{"nftables": neighbours.CalicoNFTables, "iptables": neighbours.CalicoIPTables} {
		t.Run(name, func(t *testing.T) {
			n := beside(t)
			n.with(rules)
			n.works()
		})
	}
}

// TestBesideKubeProxy: kube-proxy gives packets with a bit of their mark the node's address.
func TestBesideKubeProxy(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "ip", "nft", "iptables-legacy")
	n := beside(t)
	n.with(neighbours.KubeProxy)
	n.works()
}

// TestBesideSystemd: systemd-udevd changes the MAC address of new links.
func TestBesideSystemd(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "ip")
	n := beside(t)
	node := n.bed.Internals().NodeNS("east", "node1")
	changed := make(chan string, 100)
	if err := neighbours.Systemd(t.Context(), node, func(link string) { changed <- link }); err != nil {
		t.Fatal(err)
	}
	n.server("east", "node1", "shop-new")
	defer func() {
		if _, err := n.bed.DeletePod(context.WithoutCancel(t.Context()), "east", "shop-new", testbed.DefaultGrace); err != nil {
			t.Error(err)
		}
		n.waitBackends(2)
	}()
	// Links are looked at one after the other, so after this one the pod's has been.
	n.command("east/node1", "ip", "link", "add", "last", "type", "veth", "peer", "name", "last-peer")
	defer n.command("east/node1", "ip", "link", "del", "last")
	for link := ""; link != "last"; {
		select {
		case link = <-changed:
		case <-time.After(20 * time.Second):
			t.Fatal("the neighbour does not change the address of a new link")
		}
	}
	n.nodeReaches("shop-new")
	n.works()
}
