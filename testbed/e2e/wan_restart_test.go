package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
)

// An agent that restarts while a peer's etcd is down fails over from that peer's
// nodes, and from the whole peer.
func TestRestartWithoutAPeersEtcd(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	t.Parallel()
	b := restartBed{newMeshOf(t, testbed.Options{Nodes: 3})}
	b.dbServer("west", "node3")
	db := b.declareDB("db", deadTimeout(5*time.Second))[0]
	open := b.holdHTTP("a connection to west/node3", b.dbClient("db-client"), db)

	b.kill(testbed.Victim{Kind: "kvstore", Cluster: "west"})
	b.wantAll(b.during("east", 50, func() { b.restart("node1", "west") }), nil, "east", "west")
	b.awaitAlive("east/node1", "west/node3")
	if text := b.statusText("east/node1"); !strings.Contains(text, "state, saved before the agent restarted") {
		t.Errorf("status:\n%s", text)
	}

	killed := time.Now()
	b.kill(testbed.Victim{Kind: "node", Cluster: "west", Node: "node3"})
	b.awaitBackends(5, "east/node1")
	b.wantServed("east", "west")
	b.wantReset(killed, 5*time.Second, open)

	b.kill(testbed.Victim{Kind: "cluster", Cluster: "west"})
	b.awaitBackends(3, "east/node1")
	b.wantServed("east")

	if _, err := b.cli("disconnect", "west"); err != nil {
		t.Fatal(err)
	}
	b.eventually("after the disconnect", func() string {
		if _, err := os.Stat(b.savedFile("cluster-west")); err == nil {
			return "west's entries are still saved"
		}
		return ""
	})
}

// restartGateway takes the Gateway's address.
const restartGateway = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec:
  gatewayClassName: causeway
  addresses: [{value: %s}]
  listeners: [{name: http, protocol: HTTP, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: web}]
  rules: [{backendRefs: [{name: shop, port: 80}]}]
`

// Agents that restart while their own etcd is down, and then the peer's too, keep
// their backends published, update their proxies, fail over and take over addresses.
func TestRestartWithoutTheOwnEtcd(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Tools(t, "curl")
	t.Parallel()
	b := restartBed{newMeshOf(t, testbed.Options{Nodes: 3})}
	vip, announcer := b.gatewayElsewhere()
	b.dbServer("east", "node1")
	l7 := b.declareDB("db", throughProxy)[0]
	b.awaitProxy("east/pod:client", l7)
	b.awaitServedBy("east/kvstore", vip, "west/shop-node1")

	b.kill(testbed.Victim{Kind: "kvstore", Cluster: "east"})
	b.server("east", "node1", "gossiped-node1")
	b.server("east", announcer, "gossiped-other")
	b.waitBackends(8)
	b.wantAll(b.during("east", 50, func() {
		b.restart("node1", "east")
		b.awaitAlive("east/node2", "east/node1")
		b.kill(testbed.Victim{Kind: "kvstore", Cluster: "west"})
		for _, node := range b.nodesOf("east") {
			b.restart(node, "east", "west")
		}
	}), nil, "east", "west")
	b.awaitAlive("west/node1", "east/node1")
	b.waitBackends(8)

	b.server("east", "node1", "late")
	b.waitBackends(9)
	b.awaitServedBy("east/kvstore", vip, "east/late")
	b.pod(testbed.PodSpec{
		Cluster: "east", Node: "node1", Name: "db-late", Labels: map[string]string{"app": "db"}, ReadyPort: backendPort,
		Command: []string{"clustermesh", "testbed", "serve", "--name", "east/db-late"},
	})
	b.awaitServedBy("east/pod:client", l7.Addr(), "east/db-late")
	if out, err := b.cli("policy", "explain", "default/client", "default/shop-node2:8080"); err != nil {
		t.Errorf("policy explain: %v\n%s", err, out)
	}

	b.kill(testbed.Victim{Kind: "node", Cluster: "east", Node: announcer})
	b.awaitBackends(7, "east/node1", "west/node1")
	b.wantServed("east", "west")
	b.awaitServedBy("east/kvstore", vip, "east/late")

	b.wantAll(b.during("east", 50, func() {
		for _, cluster := range []string{"east", "west"} {
			b.start(testbed.Victim{Kind: "kvstore", Cluster: cluster})
		}
		b.awaitStores("node1", func(s api.Store) bool { return s.Synced && !s.Restored })
	}), nil, "east", "west")
	b.awaitBackends(7, "east/node1", "west/node1")
	b.awaitServedBy("east/kvstore", vip, "east/late")
}

// restartBed restarts east's agents.
type restartBed struct{ *mesh }

// restart waits until the new agent uses its saved state of the given clusters.
func (b restartBed) restart(node string, restored ...string) {
	b.Helper()
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: node}
	b.kill(agent)
	b.start(agent)
	b.awaitStores(node, func(s api.Store) bool { return s.Restored == slices.Contains(restored, s.Cluster) })
}

func (b restartBed) savedFile(name string) string {
	b.Helper()
	dir := b.bed.Internals().Path("east", "node1", "state", "last-known")
	if _, err := os.Stat(dir); err != nil {
		b.Fatal(err)
	}
	return dir + "/" + name
}

// status returns an empty status if the agent does not respond.
func (b restartBed) status(at string) api.Status {
	cluster, node, _ := strings.Cut(at, "/")
	client := b.bed.Client(cluster, node)
	defer client.Close()
	if status, err := client.Status(b.Context()); err == nil {
		return *status
	}
	return api.Status{}
}

func (b restartBed) awaitStores(node string, want func(api.Store) bool) {
	b.Helper()
	b.eventually("the etcds of east/"+node, func() string {
		if s := b.status("east/" + node).Stores; len(s) != 2 || !want(s[0]) || !want(s[1]) {
			return fmt.Sprintf("%+v", s)
		}
		return ""
	})
}

func (b restartBed) awaitAlive(at, node string) {
	b.Helper()
	b.eventually(node+" as "+at+" sees it", func() string {
		nodes := b.status(at).Gossip.Nodes
		if !slices.ContainsFunc(nodes, func(l api.NodeLiveness) bool {
			return l.NodeName().String() == node && l.State == identity.NodeAlive
		}) {
			return fmt.Sprintf("%+v", nodes)
		}
		return ""
	})
}

// awaitBackends waits until the nodes' kernels have n active backends of shop.
func (b restartBed) awaitBackends(n int, nodes ...string) {
	b.Helper()
	for _, at := range nodes {
		cluster, node, _ := strings.Cut(at, "/")
		b.eventually("backends of "+at, func() string {
			if got := b.kernel(cluster, node); len(got) != n {
				return fmt.Sprintf("%q, want %d", got, n)
			}
			return ""
		})
	}
}

func (b restartBed) wantServed(clusters ...string) {
	b.Helper()
	r, err := b.load(b.Context(), "east", 100, time.Second)
	b.wantAll(r, err, clusters...)
}

// awaitServedBy waits until a request to port 80 reaches a server.
func (b restartBed) awaitServedBy(from string, to netip.Addr, server string) {
	b.Helper()
	b.eventually(fmt.Sprintf("%s serves %s", server, to), func() string {
		out, _ := run(b.T, b.bed, from, "curl", "-sS", "--noproxy", "*", "--max-time", "2", "--fail-early",
			"http://"+to.String()+"/?[1-20]")
		if !strings.Contains(out, `"`+server+`"`) {
			return fmt.Sprintf("%.1000s", out)
		}
		return ""
	})
}

// gatewayElsewhere applies a Gateway whose address is not announced by node1, which
// has the client.
func (b restartBed) gatewayElsewhere() (vip netip.Addr, announcer string) {
	b.Helper()
	east, _ := clusterOf(mustState(b.T, b.bed), "east")
	unused := east.Nodes[0].Address.As4()
	for unused[3] = 200; announcer == "" || announcer == "node1"; unused[3]++ {
		vip = netip.AddrFrom4(unused)
		applyBed{mesh: b.mesh}.gateway(fmt.Sprintf(restartGateway, vip), "apply", "-f", "-")
		b.eventually("the announcer of "+vip.String(), func() string {
			for _, a := range b.status("east/node1").Announcements {
				announcer = a.Node
				if a.Address == vip && announcer != "" {
					return ""
				}
			}
			return "none"
		})
	}
	return vip, announcer
}
