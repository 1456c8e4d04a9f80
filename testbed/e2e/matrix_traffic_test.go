package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"causeway/observe/flow"
	"causeway/testbed"
)

func (m *matrixBed) checkPods() {
	get := func(from, to *matrixPod) {
		at := netip.AddrPortFrom(to.ip, backendPort)
		// Cilium's default pool is the same in every cluster.
		if m.mode.SameRanges || m.mode.Network == testbed.NetworkCilium {
			at = m.address(from, to, backendPort)
		}
		url := "http://" + at.String()
		m.await(from.name+" to "+to.name, func() error {
			out, err := m.exec(from, "curl", "-gsS", "--noproxy", "*", "--max-time", "5", url)
			if err == nil && !strings.Contains(out, `"servedBy":"`+to.name+`"`) {
				err = errors.New(out)
			}
			return err
		})
	}
	for _, backend := range m.backends {
		get(m.client, backend)
	}
	get(m.backends[2], m.client)
}

func (m *matrixBed) checkL4() {
	service := m.service("l4", "app: backend", "")
	m.await("new connections", func() error { return m.reaches(m.client, service, m.backends...) })
}

func (m *matrixBed) checkL7() {
	const annotation = "service.cilium.io/lb-l7: enabled"
	services := map[netip.AddrPort][]*matrixPod{m.service("l7", "app: backend", annotation): m.backends}
	if m.mode.Network != testbed.NetworkCilium { // Cilium has its own.
		services[m.localService("local-l7", "app: backend", annotation)] = m.local
	}
	for service, backends := range services {
		m.await("the requests of one connection to "+service.String(), func() error {
			return m.connected(m.client, service, func(conn net.Conn) error {
				return spreadOver(backends, func() (string, error) { return servedOn(conn, "/") })
			})
		})
	}
}

// routeByPath returns an HTTPRoute that sends /NAME to the backend of that name.
func (m *matrixBed) routeByPath(name, parent string) string {
	var rules []string
	for _, backend := range m.backends {
		rules = append(rules,
			fmt.Sprintf("{matches: [{path: {value: /%s}}], backendRefs: [{name: %[1]s, port: 80}]}", backend.name))
	}
	return fmt.Sprintf(`{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: %s},
  spec: {parentRefs: [{%s}], rules: [%s]}}`, name, parent, strings.Join(rules, ", "))
}

// followsRoute returns nil if the requests on conn are routed as by routeByPath.
func (m *matrixBed) followsRoute(conn net.Conn) error {
	for _, backend := range m.backends {
		if name, err := servedOn(conn, "/"+backend.name); err != nil || name != backend.name {
			return fmt.Errorf("/%s was served by %q, error: %v", backend.name, name, err)
		}
	}
	return nil
}

func (m *matrixBed) checkMeshRoute() {
	for name, service := range map[string]netip.AddrPort{
		"routed": m.service("routed", "app: stranger", ""), "local-routed": m.localService("local-routed", "app: stranger", ""),
	} {
		m.apply("east", m.routeByPath(name, `group: "", kind: Service, name: `+name+`, port: 80`))
		m.await("the route on "+name, func() error { return m.connected(m.client, service, m.followsRoute) })
	}
}

// The Gateway is at the nodes' addresses, because a VPC drops announced ones.
func (m *matrixBed) checkGateway() {
	port := uint16(80)
	if m.mode.kubeadm != "" {
		port = 8000 // Port 80 of these nodes is a pod's host port.
	}
	m.apply("east", fmt.Sprintf(`{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: causeway, listeners: [{name: http, protocol: HTTP, port: %d}]}}`, port),
		m.routeByPath("edge", "name: edge"))
	for _, node := range []string{"node1", "node2"} {
		listener := netip.AddrPortFrom(m.nodeIP("east", node), port)
		m.await("the gateway on "+node, func() error { return m.connected(nil, listener, m.followsRoute) })
	}
}

// hidesClient reports whether a backend's node sees the client's node as the source.
func (m *matrixBed) hidesClient(backend *matrixPod) bool {
	return m.mode.masquerades && backend.cluster == m.client.cluster && backend.node != m.client.node
}

func (m *matrixBed) checkFlows() {
	for _, backend := range m.backends {
		to := m.address(m.client, backend, backendPort)
		since := time.Now().Add(-time.Second)
		var port uint16
		m.await("a request to "+backend.name, func() error {
			return m.connected(m.client, to, func(conn net.Conn) error {
				port = netip.MustParseAddrPort(conn.LocalAddr().String()).Port()
				_, err := servedOn(conn, "/")
				return err
			})
		})
		for cluster := range map[string]bool{m.client.cluster: true, backend.cluster: true} {
			m.await("the flow to "+backend.name+" in "+cluster, func() error {
				out, err := m.cli(cluster, "observe", "-o", "json", "--since", since.Format(time.RFC3339),
					"--from-pod", m.client.name, "--to-pod", backend.name)
				if err != nil {
					return err
				}
				return m.namesBothPods(out, port, backend)
			})
		}
	}
}

// namesBothPods checks the output of observe for the client's connection from a port.
func (m *matrixBed) namesBothPods(out string, port uint16, backend *matrixPod) error {
	is := func(end flow.End, p *matrixPod) bool {
		return end.Who != nil && end.Cluster == p.cluster && end.Node == p.node && end.Pod == p.name
	}
	named := func(r *flow.Record) bool { return r != nil && is(r.Source, m.client) && is(r.Destination, backend) }
	for line := range strings.Lines(out) {
		var item struct{ Connection *flow.Connection }
		if json.Unmarshal([]byte(line), &item) != nil || item.Connection == nil {
			continue
		}
		if c := item.Connection; c.Source.Port == port && c.State == flow.StateAnswered &&
			named(c.Egress) && (named(c.Ingress) || m.hidesClient(backend)) {
			return nil
		}
	}
	return fmt.Errorf("no answered connection from port %d has both pods in the records of both ends:\n%s", port, out)
}

func (m *matrixBed) checkFailover() {
	service := m.service("failover", "app: backend", "service.cilium.io/affinity: remote")
	m.await("the preferred cluster", func() error { return m.reaches(m.client, service, m.backends[2]) })
	m.publishName()
	m.answersMoveToEast("a cluster's death", func() {
		m.must(m.machines().powerOff(m.Context(), "west"))
	})
	m.await("the remaining backends", func() error { return m.reaches(m.client, service, m.local...) })
}
