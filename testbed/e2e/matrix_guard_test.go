package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"time"
)

// A password holds however a client reaches the pods. The stranger is their scraper.
func (m *matrixBed) checkGuardedPods() {
	const selector = "app: vault"
	pods := []*matrixPod{
		m.server("east", "node1", "vault-near", "vault"),
		m.server("east", "node2", "vault-far", "vault"),
		m.server("west", "node2", "vault-peer", "vault"),
	}
	m.start(pods...)

	front := m.service("vault", selector, "")
	sideL4 := m.service("vault-l4", selector, "")
	sideL7 := m.service("vault-l7", selector, "service.cilium.io/lb-l7: enabled")
	split := m.service("vault-far", "pod: vault-far", "")
	gateway := m.gatewayTo(8403, "vault")
	sideGateway := m.gatewayTo(8404, "vault-l4")
	var nodePorts, sideNodePorts []netip.AddrPort
	if m.mode.Kubernetes {
		nodePorts, sideNodePorts = m.nodePort("vault", selector, "", 30084), m.nodePort("vault-l4", selector, "", 30085)
	}

	// These leave open connections: the client's own, and those in the proxies' pools.
	far := m.address(m.client, pods[1], backendPort)
	m.awaitStatus(m.client, far, "", http.StatusOK)
	held, err := m.dial(m.client, "tcp", far)
	m.must(err)
	defer held.Close()
	_, err = servedOn(held, "/")
	m.must(err)
	m.await("the second Service", func() error { return m.reaches(m.client, sideL7, pods...) })
	m.awaitStatus(nil, sideGateway, "", http.StatusOK)

	manifests := passwordFor("vault")
	manifests[1] = strings.Replace(manifests[1], "basicAuth:", "directClients: [{podSelector: "+
		strings.Trim(anyCluster("stranger"), "[]")+"}], basicAuth:", 1)
	m.apply("east", manifests...)
	m.apply("west", manifests...)
	for _, pod := range pods {
		at := m.address(m.client, pod, backendPort)
		m.awaitStatus(m.client, at, "secret", noResponse)
		m.awaitStatus(m.stranger, at, "", http.StatusOK)
		m.must(m.probes(pod))
	}
	m.awaitEnforced("vault")

	held.SetDeadline(time.Now().Add(matrixTimeout))
	if _, err := servedOn(held, "/"); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		m.Errorf("a direct connection from before the password was not reset: %v", err)
	}
	m.neverServes(m.client, sideL4, sideL7, split)
	m.neverServes(nil, append(sideNodePorts, sideGateway)...)
	m.neverServes(m.client, sideNodePorts...)
	m.neverServes(m.backends[2], m.address(m.backends[2], pods[0], backendPort))
	m.awaitStatus(m.stranger, sideL4, "", http.StatusOK)
	m.awaitPrinted("east", "directClients", "policy", "explain", "client", fmt.Sprint("vault-far:", backendPort))

	m.servesWithPassword(m.client, front, pods)
	for _, at := range append(nodePorts, gateway) {
		m.servesWithPassword(nil, at, pods)
	}

	// A route's backend is another Service, but the client has given the password.
	m.apply("east", `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: vault-split},
  spec: {parentRefs: [{group: "", kind: Service, name: vault}], rules: [{backendRefs: [{name: vault-far, port: 80}]}]}}`)
	m.servesWithPassword(m.client, front, pods[1:2])
}

// gatewayTo returns the address of a new Gateway for one Service.
func (m *matrixBed) gatewayTo(port uint16, service string) netip.AddrPort {
	m.apply("east", fmt.Sprintf(`{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: %s},
  spec: {gatewayClassName: causeway, listeners: [{name: http, protocol: HTTP, port: %d}]}}`, service, port),
		fmt.Sprintf(`{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: %s},
  spec: {parentRefs: [{name: %[1]s}], rules: [{backendRefs: [{name: %[1]s, port: 80}]}]}}`, service))
	return netip.AddrPortFrom(m.nodeIP("east", "node1"), port)
}

// probes sends a request to a pod from its node, as the kubelet does.
func (m *matrixBed) probes(pod *matrixPod) error {
	node := *pod
	node.netns = ""
	return m.connected(&node, netip.AddrPortFrom(pod.ip, backendPort), func(conn net.Conn) error {
		_, err := servedOn(conn, "/")
		return err
	})
}

// awaitEnforced waits for the condition of a RoutePolicy in both clusters.
func (m *matrixBed) awaitEnforced(name string) {
	if !m.mode.Kubernetes {
		return
	}

	const path = `jsonpath={.status.conditions[?(@.type=="causeway.io/Enforced")]}`
	for _, cluster := range []string{"east", "west"} {
		m.await("Enforced in "+cluster, func() error {
			out := m.kubernetes().kubectl("--context", cluster, "get", "routepolicy", name, "-o", path)
			if !strings.Contains(out, `"status":"True"`) {
				return errors.New(out)
			}
			return nil
		})
	}
}

// neverServes sends enough requests to each address to try all of its backends.
func (m *matrixBed) neverServes(from *matrixPod, addresses ...netip.AddrPort) {
	m.Helper()
	for _, to := range addresses {
		for range 12 {
			if status, name, _ := m.request(from, to, ""); status == http.StatusOK {
				m.Fatalf("%s has served a request at %s without a password", name, to)
			}
		}
	}
}

// servesWithPassword waits until exactly these pods serve an address, and only with the password.
func (m *matrixBed) servesWithPassword(from *matrixPod, to netip.AddrPort, pods []*matrixPod) {
	m.Helper()
	m.awaitStatus(from, to, "", http.StatusUnauthorized)
	m.await("all backends of "+to.String(), func() error {
		return spreadOver(pods, func() (string, error) {
			status, name, err := m.request(from, to, "secret")
			if err == nil && status != http.StatusOK {
				err = fmt.Errorf("got %d", status)
			}
			return name, err
		})
	})
}
