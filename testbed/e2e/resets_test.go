package e2e

import (
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Connections to a dead node are reset after their own Service's timeout. The
// clusters' CIDRs overlap, so the backend has an alias.
func TestOpenConnectionsAreReset(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	testenv.Tools(t, "bash", "ss")
	t.Parallel()
	const timeout = 3 * time.Second
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{SameRanges: true})}
	m.dbServer("west", "node2")
	client := m.dbClient("client")
	l4 := m.declareDB("l4", deadTimeout(timeout))
	l7 := m.declareDB("l7", deadTimeout(timeout), throughProxy)
	l4Never := m.declareDB("l4-never", deadTimeout(0))
	l7Never := m.declareDB("l7-never", deadTimeout(0), throughProxy)
	m.awaitProxy(client, l7[0])
	m.awaitProxy(client, l7Never[0])
	mapped := netip.AddrPortFrom(netip.AddrFrom16(l4[0].Addr().As16()), l4[0].Port())
	reset := [][]*held{
		m.holdHTTP("IPv4", client, l4[0]), m.holdHTTP("IPv6", client, l4[1]), m.holdHTTP("IPv4-mapped", client, mapped),
		m.holdHTTP("host process", "east/node1", l4[0]), m.holdHTTP("proxy", client, l7[0]),
	}
	kept := [][]*held{m.holdHTTP("disabled", client, l4Never[0]), m.holdHTTP("disabled at the proxy", client, l7Never[0])}

	m.command("west/node2", "clustermesh", "drain")
	m.kill(testbed.Victim{Kind: "agent", Cluster: "west", Node: "node2"})
	m.waitPrinted("east/node1", "agent-down", "status", "--verbose")
	m.wantOpen("after a drain and the agent's death", timeout+time.Second, append(reset, kept...)...)

	fault := time.Now()
	m.kill(testbed.Victim{Kind: "node", Cluster: "west", Node: "node2"})
	m.wantReset(fault, timeout, reset...)
	m.wantOpen("after the node's death", time.Second, kept...)
	m.waitPrinted("east/node1", `causeway_dead_backend_resets_total{path="socket"} 8`, "metrics")
	if metrics := m.command("east/node1", "clustermesh", "metrics"); strings.Contains(metrics, `causeway_dead_backend_resets_total{path="proxy"} 0`) {
		t.Error("the proxy's resets are not counted")
	}
	if log, err := os.ReadFile(m.bed.AgentLog("east", "node1")); !containsEach(string(log), "reset connections to the backends of a dead node", "deadNode=west/node2") {
		t.Errorf("the agent has not logged the resets: %v", err)
	}
}

// gatewayToL4 creates a Gateway in east for the Service l4, and returns its address.
func (m *mesh) gatewayToL4() netip.AddrPort {
	vip := mustState(m.T, m.bed).Clusters[0].Nodes[0].Address.As4()
	vip[3] = 200
	gateway := netip.AddrPortFrom(netip.AddrFrom4(vip), 80)
	applyBed{mesh: m}.gateway(`{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: web},
 spec: {gatewayClassName: causeway, addresses: [{value: `+gateway.Addr().String()+`}], listeners: [{name: http, protocol: HTTP, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: db}, spec: {parentRefs: [{name: web}], rules: [{backendRefs: [{name: l4, port: 80}]}]}}`, "apply", "-f", "-")
	return gateway
}

func TestResetsSurviveFaults(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	testenv.Tools(t, "bash", "ss")
	t.Parallel()
	const timeout = 10 * time.Second
	b := newPolicyBed(t, testbed.Options{})
	client := b.dbClient("client")
	restricted := b.dbClient("restricted")
	b.apply("east", ciliumAbout("restricted", `egress: [{toEntities: [all], toPorts: [{ports: [{port: "8080"}], rules: {http: [{path: "/(drip|slow).*"}]}}]}]`))
	b.dbServer("west", "node2")
	l4 := b.declareDB("l4")
	l7 := b.declareDB("l7", throughProxy)
	gateway := b.gatewayToL4()
	b.awaitProxy(client, l7[0])
	open := func(m *mesh) [][]*held {
		return [][]*held{m.holdHTTP("L4", client, l4[0]), m.holdHTTP("proxy", client, l7[1]), m.holdHTTP("HTTP policy", restricted, l4[0]), m.holdHTTP("gateway", client, gateway)}
	}

	t.Run("the client's node is isolated", func(t *testing.T) {
		m := &mesh{T: t, bed: b.bed}
		all := open(m)
		fault := time.Now()
		for _, other := range []string{"west", "east/node2"} {
			if err := m.bed.Partition(t.Context(), testbed.Partition{A: "east/node1", B: other, Loss: 100}); err != nil {
				t.Fatal(err)
			}
		}
		m.wantReset(fault, timeout, all...)
		if err := m.bed.HealAll(t.Context()); err != nil {
			t.Fatal(err)
		}
		m.command("east/node1", "clustermesh", "status", "--wait", "1m")
	})

	t.Run("the client's agent restarts after the cluster's death", func(t *testing.T) {
		m := &mesh{T: t, bed: b.bed}
		all := open(m)
		fault := time.Now()
		m.kill(testbed.Victim{Kind: "cluster", Cluster: "west"})
		m.waitPrinted("east/node1", "west is unreachable", "status", "--verbose")
		agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
		m.kill(agent)
		m.start(agent)
		m.wantReset(fault, timeout, all...)
	})
}

// Pods have addresses of the nodes' subnet, and another plugin connects them.
func TestResetsInChainedMode(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	testenv.Tools(t, "bash")
	t.Parallel()
	const timeout = 3 * time.Second
	b := vpcMesh(t, testbed.Options{Network: testbed.NetworkAzure, SameRanges: true})
	client := b.dbClient("client")
	for _, node := range []testbed.Victim{{Kind: "node", Cluster: "west", Node: "node2"}, {Kind: "node", Cluster: "east", Node: "node2"}} {
		b.dbServer(node.Cluster, node.Node)
		service := b.declareDB("db", deadTimeout(timeout))
		all := [][]*held{b.holdHTTP("pod to "+node.Cluster, client, service[0]), b.holdHTTP("host process to "+node.Cluster, "east/node1", service[0])}
		fault := time.Now()
		b.kill(node)
		b.wantReset(fault, timeout, all...)
	}
}

// Gossip no longer watches such a node, and in chained mode no routine probe goes to it.
func TestIdleConnectionsToADrainedNodeAreReset(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	testenv.Tools(t, "bash")
	parallel(t)

	const timeout = 3 * time.Second
	b := vpcMesh(t, testbed.Options{Network: testbed.NetworkAzure})
	b.dbServer("east", "node2")
	service := b.declareDB("db", deadTimeout(timeout))
	open := b.holdHTTP("pod", b.dbClient("client"), service[0])

	b.command("east/node2", "clustermesh", "drain")
	b.kill(testbed.Victim{Kind: "agent", Cluster: "east", Node: "node2", Graceful: true})
	b.waitPrinted("east/node1", `"left"`, "members", "-o", "json")
	b.wantOpen("while the node runs", 2*timeout, open)

	fault := time.Now()
	b.kill(testbed.Victim{Kind: "node", Cluster: "east", Node: "node2"})
	b.wantReset(fault, timeout, open)
}
