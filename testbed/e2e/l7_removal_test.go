package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"causeway/agent"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// awaitNoL7 waits until east/node1 sends no new connection to its proxy.
func (m *mesh) awaitNoL7() {
	m.Helper()
	m.eventually("new connections are balanced at L4", func() string {
		if out := m.command("east/node1", "clustermesh", "bpf", "lb", "list"); strings.Contains(out, " L7 ") {
			return out
		}
		return ""
	})
}

// awaitDrained waits until east/node1 has no port left for its proxy.
func (m *mesh) awaitDrained() {
	m.Helper()
	m.eventually("the ports have drained", func() string {
		if out := m.command("east/node1", "clustermesh", "service", "list"); strings.Contains(out, "draining") {
			return out
		}
		return ""
	})
}

// wantServedOn sends a request on each connection.
func (m *mesh) wantServedOn(when string, conns map[string]net.Conn) {
	m.Helper()
	for name, conn := range conns {
		if _, err := servedOn(conn, "/"); err != nil {
			m.Fatalf("%s, %s: %v", when, name, err)
		}
	}
}

// wantLastResponseOn checks that each connection serves a request, and then tells its
// client to reconnect.
func (m *mesh) wantLastResponseOn(conns map[string]net.Conn) {
	m.Helper()
	for name, conn := range conns {
		m.eventually(name+" is told to reconnect", func() string {
			response, err := roundTrip(conn, "GET", "/")
			if err != nil || response.StatusCode != http.StatusOK {
				m.Fatalf("%s: got %v, %v", name, response, err)
			}
			if !response.Close {
				return "it is kept alive"
			}
			return ""
		})
		conn.Close()
	}
}

// holdHTTP2 starts a response that never ends on an HTTP/2 connection.
func (m *mesh) holdHTTP2(from string, to netip.AddrPort) (*http.ClientConn, *held) {
	m.Helper()
	transport := &http.Transport{
		Protocols:   new(http.Protocols),
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return m.dialAt(ctx, from, to) },
	}
	transport.Protocols.SetUnencryptedHTTP2(true)
	conn, err := transport.NewClientConn(m.Context(), "http", to.String())
	if err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() { conn.Close() })

	request, _ := http.NewRequestWithContext(m.Context(), "GET", "http://db/drip?n=2&ms=600000", nil)
	response, err := conn.RoundTrip(request)
	if err != nil {
		m.Fatal(err)
	}

	return conn, m.hold("HTTP/2 stream", func() error {
		_, err := io.ReadAll(response.Body)
		return err
	}, func() { conn.Close() })
}

func TestConnectionsOutliveTheL7Annotation(t *testing.T) {
	testenv.Release(t, testenv.L7)
	testenv.Tools(t, "bash", "ip", "ss")
	parallel(t)

	t.Run("cni", func(t *testing.T) { testL7Removal(t, testbed.NetworkCNI, false) })
	t.Run("chained", func(t *testing.T) { testL7Removal(t, testbed.NetworkAzure, false) })
	t.Run("shadow addresses", func(t *testing.T) { testL7Removal(t, testbed.NetworkAzure, true) })
}

func testL7Removal(t *testing.T, network testbed.Network, ipvs bool) {
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1, Network: network})}
	if ipvs {
		m.command("east/node1", "ip", "tuntap", "add", "kube-ipvs0", "mode", "tun")
		m.configure(shopNode, func(*agent.Config) {})
	}
	m.dbServer("east", "node1")
	client := m.dbClient("client")

	// It is not global, so a chained cluster leaves it to kube-proxy without lb-l7.
	const service = `{apiVersion: v1, kind: Service, metadata: {name: db, annotations: {%s}}, spec: {selector: {app: db},
  ports: [{name: http, port: 80, targetPort: 8080}, {name: tcp, port: 81, targetPort: 8080, appProtocol: tcp}]}}`
	ip := addr(m.declare(fmt.Sprintf(service, throughProxy), "east")[0])
	connect := func(port uint16) map[string]net.Conn {
		conns := map[string]net.Conn{}
		for _, from := range []string{client, "east/node1"} {
			conn, err := m.dialAt(t.Context(), from, netip.AddrPortFrom(ip, port))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			conns[fmt.Sprint(from, " to port ", port)] = conn
		}
		m.wantServedOn("on a new connection", conns)
		return conns
	}

	m.awaitProxy(client, netip.AddrPortFrom(ip, 80))
	m.awaitProxy(client, netip.AddrPortFrom(ip, 81))
	keptAlive := connect(80)
	streams := connect(81)
	h2, h2Stream := m.holdHTTP2(client, netip.AddrPortFrom(ip, 80))

	m.declare(fmt.Sprintf(service, ""), "east")
	m.awaitNoL7()
	m.wantServedOn("after the removal", streams)

	later := connect(81)
	for name, conn := range later {
		if sockets := m.command("east/node1", "ss", "-Htn", "dst", conn.LocalAddr().String()); sockets != "" {
			t.Errorf("%s: a new connection went to the proxy: %s", name, sockets)
		}
	}

	m.configure(shopNode, func(*agent.Config) {})
	m.command("east/node1", "clustermesh", "status", "--wait", "1m")
	m.waitPrinted("east/node1", "draining L7", "service", "list")
	m.wantServedOn("after the agent's restart", streams)
	m.wantLastResponseOn(keptAlive)

	m.eventually("the HTTP/2 client is told to reconnect", func() string {
		if h2.Available() > 0 {
			return "it has no GOAWAY"
		}
		return ""
	})
	m.wantOpen("after the GOAWAY", 0, []*held{h2Stream})

	h2.Close()
	for _, conn := range streams {
		conn.Close()
	}
	m.awaitDrained()
	m.eventually("the cluster IP is no longer local", func() string {
		return m.command("east/node1", "ip", "route", "show", "table", "local", ip.String())
	})
	m.wantServedOn("after the drain", later)
}

// The policy also puts the node port and the load balancer IP behind the proxy.
func TestConnectionsOutliveTheLastRoute(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	parallel(t)

	for _, mode := range []string{"cni", "azure"} {
		t.Run(mode, func(t *testing.T) {
			g := newGuardedShop(t, matrixModes[mode].Options)
			g.deny(g.externalIP)
			g.awaitStatus("with the external client denied", "external")
			g.deny(addr("192.0.2.1"))
			g.awaitStatus("with another client denied", "nobody")

			conns := map[string]net.Conn{}
			for _, w := range g.ways {
				conn, err := w.open(t.Context(), w.to)
				g.must(err)
				t.Cleanup(func() { conn.Close() })
				conns[w.String()] = conn
			}
			g.wantServedOn("with the policy", conns)

			g.command("east/node1", "clustermesh", "gateway", "delete", "routepolicy/default/guard")
			g.awaitNoL7()
			g.awaitStatus("on new connections")
			g.wantLastResponseOn(conns)
			g.awaitDrained()
		})
	}
}
