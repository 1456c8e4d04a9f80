package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"causeway/datapath"
	"causeway/identity"
	"causeway/observe/api"
)

// setScope changes what east exports to west and imports from it.
func (m *matrixBed) setScope(export, imported string) {
	m.Helper()
	_, err := m.platform.cli(context.WithoutCancel(m.Context()), "east",
		[]string{"peers", "set-scope", "west", "--export", export, "--import", imported})
	m.must(err)
}

// prints returns a check that a command succeeds and prints a text.
func (m *matrixBed) prints(cluster, text string, args ...string) func() error {
	return func() error {
		out, err := m.cli(cluster, args...)
		if err == nil && !strings.Contains(out, text) {
			err = fmt.Errorf("%q does not print %q:\n%s", args, text, out)
		}
		return err
	}
}

// reportsHiddenName checks that west's status fails because east does not export
// publicName to it.
func (m *matrixBed) reportsHiddenName() error {
	const want = "global DNS name " + publicName +
		": the zone is also served by east, where it is not declared, or not exported to west"

	out, err := m.cli("west", "status", "--verbose")
	if err == nil {
		return fmt.Errorf("status succeeds:\n%s", out)
	}
	unwrapped := strings.Join(strings.Fields(out+" "+err.Error()), " ")
	if !strings.Contains(unwrapped, want) {
		return fmt.Errorf("status does not print %q: %w", want, err)
	}
	return nil
}

// nodeIPInWest returns the IP at which west's pods reach a node of east through the
// tunnel, which may be an alias IP.
func (m *matrixBed) nodeIPInWest(node string) netip.Addr {
	m.Helper()
	out, err := m.cli("west", "address", "list", "-o", "json")
	var rows []api.Address
	m.must(errors.Join(err, json.Unmarshal([]byte(out), &rows)))
	for _, row := range rows {
		ip := row.Prefix.Addr()
		if row.Cluster == "east" && row.Node == node && row.Identity == identity.RemoteNode &&
			ip.Is6() == m.client.ip.Is6() {
			return ip
		}
	}
	m.Fatalf("west has no address of east/%s:\n%s", node, out)
	return netip.Addr{}
}

// All pods are in the namespace default, which the scope first has and then lacks.
func (m *matrixBed) checkScope() {
	local := m.local
	remote := m.backends[2]
	l4 := m.service("scope", "app: backend", "")
	l7 := m.service("scope-l7", "app: backend", "service.cilium.io/lb-l7: enabled")
	m.apply("east", `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: scope},
  spec: {gatewayClassName: causeway, listeners: [{name: http, protocol: HTTP, port: 8081}]}}`,
		m.routeByPath("scope", "name: scope"))
	listener := netip.AddrPortFrom(m.nodeIP("east", "node1"), 8081)
	tunneled := netip.AddrPortFrom(m.nodeIPInWest(m.client.node), listener.Port())

	balances := func(backends ...*matrixPod) error {
		return allAtOnce(
			func() error { return m.reaches(m.client, l4, backends...) },
			func() error {
				return spreadOver(backends, func() (string, error) { return m.servedInPackets(m.client.netns, l4) })
			},
			func() error {
				return m.connected(m.client, l7, func(conn net.Conn) error {
					return spreadOver(backends, func() (string, error) { return servedOn(conn, "/") })
				})
			})
	}
	gateway := func() error { return m.connected(nil, listener, m.followsRoute) }
	// These find the addresses now, because west forgets those of hidden pods.
	allowed := []func() error{m.allowed(remote, local[0]), m.allowed(remote, local[1]), m.allowed(m.client, remote)}
	dropped := []func() error{m.dropped(remote, local[0]), m.dropped(remote, local[1]), m.dropped(m.client, remote)}
	healthy := func() error { return errors.Join(m.prints("east", "", "status")(), m.prints("west", "", "status")()) }
	defer m.setScope("all", "all")

	m.publishName()
	m.setScope("other", "all")
	m.await("hidden pods", func() error { return allAtOnce(dropped...) })
	m.await("a hidden client's Services", func() error { return balances(local...) })
	m.await("the Gateway, with its backends hidden", gateway)
	m.await("the reason", m.prints("east", datapath.DropScopeSource, "observe", "--verdict", "dropped"))

	// West's name servers can no longer fail over to east, which is the only problem.
	m.await("the report of the hidden name", m.reportsHiddenName)
	m.await("the exporter's status", m.prints("east", "", "status"))
	m.withdrawName()
	m.await("the status", healthy)

	m.setScope("default", "all")
	m.await("exported pods", func() error { return allAtOnce(allowed...) })
	m.await("an exported client's Services", func() error { return balances(m.backends...) })
	m.await("the Gateway", gateway)
	m.await("the Gateway's port, from the peer", func() error { return m.blocked(remote, tunneled) })
	m.await("the listing", m.prints("east", "default/"+m.client.name, "peers", "west"))
	m.checkFlows()

	m.setScope("default", "other")
	m.await("backends that are not imported", func() error { return balances(local...) })
	m.await("pods that are not imported", func() error { return allAtOnce(allowed...) })

	m.setScope("all", "all")
	m.await("the lifted scope", func() error {
		return errors.Join(balances(m.backends...), m.connected(remote, tunneled, m.followsRoute))
	})
}

func (m *matrixBed) checkBoundary() {
	const annotations = "causeway.io/only-clusters: same(cluster), service.cilium.io/affinity: remote, "
	for name, layer := range map[string]string{"bounded": "", "bounded-l7": withL7} {
		service := m.service(name, "app: backend", annotations+layer)
		m.await(name, func() error { return m.reaches(m.client, service, m.local...) })
	}
}
