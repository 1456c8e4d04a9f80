package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/testbed"
)

// guardedShop is one node with the Service shop at a cluster IP, a node port and a
// load balancer IP.
type guardedShop struct {
	*edge
	// unrestricted are the ways that work without an access control. In chained mode
	// the others then need kube-proxy, which the test-bed lacks.
	ways, unrestricted []wayIn
	// The clients' IPs.
	podIP, externalIP netip.Addr
}

// wayIn is one kind of client at one of the Service's addresses.
type wayIn struct {
	client string
	to     netip.AddrPort
	open   func(context.Context, netip.AddrPort) (net.Conn, error)
}

func (w wayIn) String() string { return w.client + " to " + w.to.String() }

// connected calls use with a new connection.
func (w wayIn) connected(ctx context.Context, within time.Duration, use func(net.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	conn, err := w.open(ctx, w.to)
	if err != nil {
		return err
	}
	defer conn.Close()
	return use(conn)
}

func newGuardedShop(t *testing.T, o testbed.Options) *guardedShop {
	testenv.Tools(t, "ip")
	o.Clusters = []string{"east"}
	o.Nodes = 1
	g := &guardedShop{edge: newEdge(&mesh{T: t, bed: mustUp(t, o)})}
	g.server("east", "node1", "shop")
	client := g.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: "client", Command: []string{"sleep", "infinity"}})
	east := g.clusterState("east")
	inside := g.bed.Internals()
	node := east.Nodes[0].Address
	network := "tcp4"
	balancer := addr("203.0.113.80")
	g.podIP = client.Address
	g.externalIP = east.KVStore.Address
	if node.Is6() {
		g.podIP, network, balancer = client.Address6, "tcp6", addr("2001:db8:ffff::80")
	}
	route := exec.Command("ip", "-n", inside.KVStoreNS("east"), "route", "add", balancer.String(), "via", node.String())
	if o.Network.Chained() {
		balancer = node // Its VPC drops packets from other addresses.
	} else if out, err := route.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", route, err, out)
	}

	// "service apply" has no external addresses, so add them as Kubernetes would.
	g.mesh.declare(shop, "east")
	store := g.store("east")
	key := lb.ServiceKey("east", lb.Name{Namespace: "default", Name: "shop"})
	entry, err := store.Get(t.Context(), key)
	g.must(err)
	service, err := lb.DecodeService(key, entry.Value)
	g.must(err)
	service.Ports[0].NodePort = 30080
	service.ExternalIPs = []netip.Addr{balancer}
	g.must(store.Put(t.Context(), key, lb.EncodeService(service)))
	clusterIP := service.ClusterIPs[slices.IndexFunc(service.ClusterIPs, func(a netip.Addr) bool {
		return a.Is6() == node.Is6()
	})]

	sockets := g.nodeSockets("east", "node1")
	add := func(client, netns string, hooked bool, addresses ...netip.AddrPort) {
		for _, to := range addresses {
			g.ways = append(g.ways, wayIn{client, to, func(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
				if hooked {
					return sockets.dial(ctx, netns, network, to)
				}
				return inside.DialIn(ctx, netns, network, to.String())
			}})
		}
	}
	all := []netip.AddrPort{
		netip.AddrPortFrom(clusterIP, 80), netip.AddrPortFrom(node, 30080), netip.AddrPortFrom(balancer, 80),
	}
	add("pod", inside.PodNS("east", "client"), true, all...)
	add("sandbox", inside.PodNS("east", "client"), false, all...)
	add("host", inside.NodeNS("east", "node1"), true, all...)
	g.unrestricted = g.ways
	add("external", inside.KVStoreNS("east"), false, all[1:]...)
	if !o.Network.Chained() {
		g.unrestricted = g.ways
	}
	return g
}

// eachWay runs a check for all ways at once.
func eachWay(ways []wayIn, check func(wayIn) error) error {
	var checks []func() error
	for _, w := range ways {
		checks = append(checks, func() error {
			if err := check(w); err != nil {
				return fmt.Errorf("%s: %w", w, err)
			}
			return nil
		})
	}
	return allAtOnce(checks...)
}

// awaitStatus waits until the named clients get 403, and the others 200.
func (g *guardedShop) awaitStatus(when string, denied ...string) {
	g.Helper()
	ways := g.ways
	if len(denied) == 0 {
		ways = g.unrestricted
	}
	g.eventually(when, func() string {
		err := eachWay(ways, func(w wayIn) error {
			return w.connected(g.Context(), 2*time.Second, func(conn net.Conn) error {
				response, err := roundTrip(conn, "GET", "/cart?token=secret")
				want := http.StatusOK
				if slices.Contains(denied, w.client) {
					want = http.StatusForbidden
				}
				if err == nil && response.StatusCode != want {
					err = fmt.Errorf("got %s, want %d", response.Status, want)
				}
				return err
			})
		})
		if err != nil {
			return err.Error()
		}
		return ""
	})
}

// wantClosed checks that no client gets a response.
func (g *guardedShop) wantClosed(when string) {
	g.Helper()
	err := eachWay(g.ways, func(w wayIn) error {
		return notServed(w.connected(g.Context(), time.Second, func(conn net.Conn) error {
			_, err := roundTrip(conn, "GET", "/")
			return err
		}))
	})
	if err != nil {
		g.Errorf("%s:\n%v", when, err)
	}
}

func notServed(err error) error {
	if err == nil {
		return errors.New("it was served")
	}
	return nil
}

func (g *guardedShop) deny(clients ...netip.Addr) {
	g.Helper()
	list, _ := json.Marshal(clients)
	g.applyObjects(fmt.Sprintf(`{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: guard},
  spec: {targetRefs: [{kind: Service, name: shop, sectionName: http}], sourceRanges: {deny: %s}}}`, list))
}

// holdOpen opens a connection on each way, and returns a check that all have ended.
func (g *guardedShop) holdOpen() (wantEnded func()) {
	held := map[string]net.Conn{}
	for _, w := range g.unrestricted {
		conn, err := w.open(g.Context(), w.to)
		g.must(err)
		g.Cleanup(func() { conn.Close() })
		_, err = servedOn(conn, "/")
		g.must(err)
		held[w.String()] = conn
	}
	return func() {
		g.Helper()
		for name, conn := range held {
			conn.SetDeadline(time.Now().Add(mayTake))
			if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
				g.Errorf("%s: a connection from before the access control was not reset: %v", name, err)
			}
		}
	}
}

var (
	shopNode  = identity.NodeName{Cluster: "east", Node: "node1"}
	shopAgent = testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	shopEtcd  = testbed.Victim{Kind: "kvstore", Cluster: "east"}
	shopProxy = testbed.Victim{Kind: "proxy", Cluster: "east", Node: "node1"}
)

// checkFailsClosed ends with etcd down, and a new agent and proxy.
func (g *guardedShop) checkFailsClosed() {
	g.awaitStatus("without an access control")
	wantEnded := g.holdOpen()
	g.deny(g.externalIP)
	g.awaitStatus("with the external client denied", "external")
	wantEnded()
	g.deny(g.podIP)
	g.awaitStatus("with the pod denied", "pod", "sandbox")

	g.kill(shopAgent)
	g.awaitStatus("without the agent", "pod", "sandbox")
	g.kill(shopProxy)
	g.wantClosed("without the agent and the proxy")

	g.kill(shopEtcd)
	g.start(shopAgent)
	g.awaitStatus("after a restart without etcd", "pod", "sandbox")
}

// A Service's access control applies at all of its addresses, to every kind of
// client. When it cannot be enforced, nobody is served.
func TestAccessControlFailsClosed(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	newGuardedShop(t, testbed.Options{}).checkFailsClosed()
}

func TestAccessControlFailsClosedInEachMode(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	parallel(t)
	for _, mode := range []string{"cni", "ipv6", "azure"} {
		t.Run(mode, func(t *testing.T) {
			g := newGuardedShop(t, matrixModes[mode].Options)
			g.checkFailsClosed()
			g.checkProxyThatCannotStart()
			g.checkAccessLog()
			g.command("east/node1", "clustermesh", "gateway", "delete", "routepolicy/default/guard")
			g.awaitStatus("after the access control was deleted")
		})
	}
}

func (g *guardedShop) checkProxyThatCannotStart() {
	var cgroup string
	g.stopAndConfigure(shopNode, func(c *agent.Config) {
		cgroup = c.Proxy.Cgroup
		c.Proxy.Cgroup = "/dev/null/proxy"
	})
	g.kill(shopProxy)
	g.start(shopAgent)
	g.wantClosed("while the agent starts")
	g.waitPrinted("east/node1", "service default/shop port http is closed, because the L7 proxy", "status", "--verbose")
	g.wantClosed("with a proxy that cannot start")
	g.ask(func(c *api.Client) error {
		l7, err := c.L7(g.Context())
		if err == nil && l7.Fallbacks > 0 {
			err = fmt.Errorf("%d rejected connections count as balanced at L4", l7.Fallbacks)
		}
		return err
	})
	g.start(shopEtcd)
	g.configure(shopNode, func(c *agent.Config) {
		c.Proxy.Cgroup = cgroup
		c.Proxy.AccessLogStdout = true
	})
	g.awaitStatus("with a proxy again", "pod", "sandbox")
}

// checkAccessLog needs proxy.accessLogStdout.
func (g *guardedShop) checkAccessLog() {
	g.kill(shopAgent)
	external := g.ways[len(g.ways)-1]
	g.must(external.connected(g.Context(), mayTake, func(conn net.Conn) error {
		_, err := servedOn(conn, "/without-agent?token=secret")
		return err
	}))
	g.start(shopAgent)
	g.eventually("the next agent prints the request", func() string {
		log, err := os.ReadFile(g.bed.AgentLog("east", "node1"))
		g.must(err)
		want := fmt.Sprintf(`"client":"%s","method":"GET","host":"%s","path":"/without-agent",`, g.externalIP, inspectedName)
		if !strings.Contains(string(log), want) || strings.Contains(string(log), "token=secret") {
			return fmt.Sprintf("want %s and no query in:\n%s", want, log[max(len(log)-2000, 0):])
		}
		return ""
	})
}

// A peer without the access control is rejected.
func TestAccessControlRejectsPeers(t *testing.T) {
	testenv.Default(t)
	testenv.Tools(t, "curl")
	parallel(t)
	e := newEdge(&mesh{T: t, bed: mustUp(t, testbed.Options{Clusters: []string{"east", "west"}, Nodes: 1})})
	e.server("east", "node1", "shop")
	addresses := []string{e.mesh.declare(shop, "east")[0], e.mesh.declare(shop, "west")[0]}
	expect := func(when, status string) {
		t.Helper()
		for _, at := range addresses {
			e.eventually(when, func() string {
				out, _ := run(t, e.bed, "west/node1", "curl", "-s", "-m2", "-o/dev/null", "-w%{http_code}", "http://"+at)
				if out != status {
					return fmt.Sprintf("%s: got %q, want %s", at, out, status)
				}
				return ""
			})
		}
	}
	expect("without a policy", "200")
	e.applyObjects(joinManifests(passwordFor("shop")))
	e.mesh.declare(shop, "east") // It must keep the control.
	e.waitPrinted("west/node1", "east requires basicAuth", "status", "--verbose")
	expect("with a policy in east only", "000")

	e.command("east/node1", "clustermesh", "gateway", "delete", "routepolicy/default/shop")
	expect("after the policy's deletion", "200")
}
