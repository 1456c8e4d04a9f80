package e2e

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

func strictOrder(order string) []string {
	return []string{`causeway.io/failover: "` + order + `"`, `causeway.io/failover-strict: "true"`, deadTimeout(0)}
}

// wantReconnectsTo checks that each connection ends, and that its client's next one
// then reaches a cluster.
func (m *mesh) wantReconnectsTo(cluster, client string, to netip.AddrPort, all []*held) {
	m.Helper()
	for _, h := range all {
		m.eventually("the reset of "+h.name, func() string {
			if h.isOpen() {
				return "it is open"
			}
			return ""
		})
		if h.err == nil {
			m.Errorf("%s has ended without an error", h.name)
		}
	}

	conn, err := m.dialAt(m.Context(), client, to)
	if err != nil {
		m.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	fmt.Fprint(conn, "GET / HTTP/1.0\r\nHost: db\r\n\r\n")
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		m.Fatal(err)
	}
	if body, _ := io.ReadAll(response.Body); !strings.Contains(string(body), cluster+"/node2") {
		m.Errorf("%s reconnected to %s and got %q, want a response from %s", client, to, body, cluster)
	}
}

func TestFailbackLeavesOneWriter(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "bash", "ss")
	parallel(t)

	t.Run("cni", func(t *testing.T) {
		testFailback(&mesh{T: t, bed: mustUp(t, testbed.Options{SameRanges: true})})
	})
	t.Run("chained", func(t *testing.T) {
		testFailback(&mesh{T: t, bed: vpcMesh(t, testbed.Options{Network: testbed.NetworkAzure}).bed})
	})
}

func testFailback(m *mesh) {
	m.dbServer("west", "node2")
	client := m.dbClient("client")
	declare := func(order string) (l4, l7 netip.AddrPort) {
		return m.declareDB("l4", strictOrder(order)...)[0], m.declareDB("l7", append(strictOrder(order), throughProxy)...)[0]
	}
	l4, l7 := declare("east,west")
	m.awaitProxy(client, l7)
	gateway := m.gatewayToL4()
	kept := m.holdHTTP("not strict", client, m.declareDB("loose", `causeway.io/failover: "east,west"`)[0])

	// selects opens connections, and checks that a change replaces them.
	selects := func(cluster string, change func()) {
		m.Helper()
		sockets := slices.Concat(m.holdHTTP("pod", client, l4), m.holdHTTP("host process", "east/node1", l4))
		// The second connection only has short requests, which move without an error.
		proxied := m.holdHTTP("proxy", client, l7)[:1]
		routed := m.holdHTTP("gateway", client, gateway)[:1]
		change()
		m.wantReconnectsTo(cluster, client, l4, sockets)
		m.wantReconnectsTo(cluster, client, l7, proxied)
		m.wantReconnectsTo(cluster, client, gateway, routed)
	}

	selects("east", func() { m.dbServer("east", "node2") })
	m.waitPrinted("east/node1", `causeway_failback_resets_total{path="socket"} 4`, "metrics")

	selects("west", func() { declare("west,east") })

	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	selects("east", func() {
		m.kill(agent)
		m.declareAt("node2", "l4", strictOrder("east,west"))
		m.declareAt("node2", "l7", append(strictOrder("east,west"), throughProxy))
		m.start(agent)
	})

	primary := slices.Concat(m.holdHTTP("pod", client, l4), m.holdHTTP("proxy", client, l7))
	m.command("east/node2", "clustermesh", "drain")
	m.waitPrinted("east/node1", "100% west", "service", "list", "l4")
	m.wantOpen("after the primary's drain", 3*time.Second, primary, kept)
}

// declareAt is declareDB for east alone, through one of its agents.
func (m *mesh) declareAt(node, name string, annotations []string) {
	m.Helper()
	manifest := dbManifest(name, dbPorts, annotations)
	m.command("east/"+node, "sh", "-c", `printf %s "$0" | clustermesh service apply -f -`, manifest)
}
