package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
)

// dialPackets connects from a pod's network namespace but outside its node's
// cgroup, so that no socket hook sees the connection.
func (m *matrixBed) dialPackets(netns string, to netip.AddrPort) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(m.Context(), matrixTimeout)
	defer cancel()
	return dialInNamespace(ctx, netns, "tcp", to)
}

// servedInPackets returns the pod that responds on a new connection of dialPackets.
func (m *matrixBed) servedInPackets(netns string, to netip.AddrPort) (string, error) {
	conn, err := m.dialPackets(netns, to)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	return servedOn(conn, "/")
}

func (m *matrixBed) checkPackets() {
	l4 := m.service("packets", "app: backend", "")
	l7 := m.service("packets-l7", "app: backend", "service.cilium.io/lb-l7: enabled")
	m.await("new connections", func() error {
		return spreadOver(m.backends, func() (string, error) { return m.servedInPackets(m.client.netns, l4) })
	})
	m.await("the requests of one connection", func() error {
		conn, err := m.dialPackets(m.client.netns, l7)
		if err != nil {
			return err
		}
		defer conn.Close()
		return spreadOver(m.backends, func() (string, error) { return servedOn(conn, "/") })
	})
}

// nodePort creates a global Service with a node port in east, and returns that port's
// address on each node.
func (m *matrixBed) nodePort(name, selector, annotations string, port uint16) (all []netip.AddrPort) {
	manifest := m.serviceManifest(name, selector, annotations)
	m.apply("west", manifest)
	m.apply("east", strings.Replace(manifest, "ports: [{", fmt.Sprintf("type: NodePort, ports: [{nodePort: %d, ", port), 1))
	for _, node := range []string{"node1", "node2"} {
		all = append(all, netip.AddrPortFrom(m.nodeIP("east", node), port))
	}
	return all
}

func (m *matrixBed) checkNodePort() {
	for _, at := range m.nodePort("node-port", "app: backend", "", 30080) {
		m.await(at.String(), func() error { return m.reaches(nil, at, m.backends...) })
	}
}

func (m *matrixBed) checkExternalL7() {
	const annotations = `service.cilium.io/lb-l7: enabled, causeway.io/l7-external: "true"`
	for _, at := range m.nodePort("node-port-l7", "app: backend", annotations, 30081) {
		for _, from := range []*matrixPod{nil, m.client} {
			m.await("the requests of one connection to "+at.String(), func() error {
				return m.connected(from, at, func(conn net.Conn) error {
					return spreadOver(m.backends, func() (string, error) { return servedOn(conn, "/") })
				})
			})
		}
	}
}

// The Service is not global, so that kube-proxy would serve it in chained mode.
func (m *matrixBed) checkLocalAccessControl() {
	const name, nodePort = "restricted", 30082
	m.apply("east", strings.NewReplacer(
		`service.cilium.io/global: "true",`, "", "ports: [{", fmt.Sprintf("type: NodePort, ports: [{nodePort: %d, ", nodePort),
	).Replace(m.serviceManifest(name, "app: backend", "")))
	ip, err := m.platform.clusterIP(m.Context(), "east", name)
	m.must(err)
	deny := func(a netip.Addr) {
		m.apply("east", fmt.Sprintf(`{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: %s},
  spec: {targetRefs: [{kind: Service, name: %[1]s}], sourceRanges: {deny: [%q]}}}`, name, a))
	}
	await := func(from *matrixPod, to netip.AddrPort, status int) {
		m.await(to.String(), func() error {
			return m.connected(from, to, func(conn net.Conn) error {
				response, err := roundTrip(conn, "GET", "/")
				if err == nil && response.StatusCode != status {
					err = fmt.Errorf("got %s, want %d", response.Status, status)
				}
				return err
			})
		})
	}
	deny(m.external.ip)
	for _, node := range []string{"node1", "node2"} {
		await(nil, netip.AddrPortFrom(m.nodeIP("east", node), nodePort), http.StatusForbidden)
	}
	deny(m.stranger.ip)
	await(m.stranger, netip.AddrPortFrom(ip, 80), http.StatusForbidden)
	await(m.client, netip.AddrPortFrom(ip, 80), http.StatusOK)
	for _, node := range []string{"node1", "node2"} {
		await(nil, netip.AddrPortFrom(m.nodeIP("east", node), nodePort), http.StatusOK)
	}
}

// Each backend has a listener of its own, because an echo does not name its sender.
func (m *matrixBed) checkUDPListener() {
	const firstPort = 5300
	var listeners, routes []string
	for i, backend := range m.backends {
		name := "udp-" + backend.name
		service := strings.Replace(m.serviceManifest(name, "pod: "+backend.name, ""), "port: 80", "protocol: UDP, port: 80", 1)
		// The listener has the nodes' families, and status fails if one has no backend.
		service = strings.Replace(service, "ipFamilies:", "ipFamilyPolicy: PreferDualStack, ipFamilies:", 1)
		m.apply("west", service)
		m.apply("east", service)
		listeners = append(listeners, fmt.Sprintf("{name: %s, protocol: UDP, port: %d}", name, firstPort+i))
		routes = append(routes, fmt.Sprintf(`{apiVersion: gateway.networking.k8s.io/v1, kind: UDPRoute, metadata: {name: %s},
  spec: {parentRefs: [{name: udp, sectionName: %[1]s}], rules: [{backendRefs: [{name: %[1]s, port: 80}]}]}}`, name))
	}
	m.apply("east", append(routes, `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: udp},
  spec: {gatewayClassName: causeway, listeners: [`+strings.Join(listeners, ", ")+`]}}`)...)
	for i, backend := range m.backends {
		at := netip.AddrPortFrom(m.nodeIP("east", "node1"), uint16(firstPort+i))
		for _, from := range []*matrixPod{nil, m.client} {
			m.await("an echo from "+backend.name, func() error { return m.echoes(from, at) })
		}
	}
}

func (m *matrixBed) echoes(from *matrixPod, to netip.AddrPort) error {
	conn, err := m.dial(from, "udp", to)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(2 * time.Second))
	if _, err = conn.Write([]byte("hello")); err == nil {
		_, err = conn.Read(make([]byte, 512))
	}
	return err
}

func (m *matrixBed) authenticationPolicy() string {
	return ciliumAbout("backend", "ingress: [{fromEndpoints: "+anyCluster("client")+", authentication: {mode: required}}]")
}

func (m *matrixBed) checkAuthentication() {
	m.enforce("east", m.authenticationPolicy())
	m.enforce("west", m.authenticationPolicy())
	var checks []func() error
	for _, backend := range m.backends {
		checks = append(checks, m.allowed(m.client, backend), m.dropped(m.stranger, backend))
	}
	// kube-proxy would serve this one in chained mode.
	service := m.localService("authenticated", "app: backend", "")
	checks = append(checks, func() error { return m.reaches(m.client, service, m.local...) })
	m.await("the rule", func() error { return allAtOnce(checks...) })
}

func (m *matrixBed) tryAuthentication() string {
	m.enforce("east", m.authenticationPolicy())
	if m.mode.Routing != "" {
		m.enforce("west", m.authenticationPolicy())
		var checks []func() error
		for _, backend := range m.backends {
			outcome := m.allowed
			if backend.cluster == m.client.cluster && backend.node != m.client.node {
				outcome = m.dropped
			}
			checks = append(checks, outcome(m.client, backend))
		}
		m.await("the rule fails closed", func() error { return allAtOnce(checks...) })
	}
	out, _ := m.cli("east", "policy", "status")
	return out
}

// The development kernel lacks IPVS. Like IPVS, this stand-in has the cluster IPs on its
// interface, and gets their connections ahead of any socket. It starts after the agents.
func TestL7BesideIPVS(t *testing.T) {
	testenv.Release(t, testenv.Matrix)
	testenv.Bed(t)
	parallel(t)
	for _, mode := range []string{"azure", "cni"} {
		t.Run(mode, func(t *testing.T) { testL7BesideIPVS(t, mode) })
	}
}

func testL7BesideIPVS(t *testing.T, mode string) {
	newMatrixBed(t, mode).part("l7", func(m *matrixBed) {
		service := m.service("l7", "app: backend", "service.cilium.io/lb-l7: enabled")
		for _, script := range []string{"true", fmt.Sprintf(`ip link add kube-ipvs0 type bridge
ip address add %s dev kube-ipvs0
nft 'table inet ipvs { chain in { type filter hook input priority 0; ip daddr %[1]s drop; }; }'`, service.Addr())} {
			if out, code := run(t, m.bed, "east/node1", "sh", "-ec", script); code != 0 {
				m.Fatal(out)
			}
			m.await("the requests of one connection", func() error {
				return m.connected(m.client, service, func(conn net.Conn) error {
					return spreadOver(m.backends, func() (string, error) { return servedOn(conn, "/") })
				})
			})
		}
	})
}
