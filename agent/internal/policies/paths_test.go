package policies

import (
	"testing"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/observe/api"
)

func TestFirewallAdmitsPeersBehindNAT(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.WireGuardPorts = []uint16{51871}
		n.config.TransitPort = 7970
		n.restart()
		n.apply("{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy, metadata: {name: firewall}, spec: {nodeSelector: {}, ingress: [{}]}}")
		want := func(protocol string, port uint16, allowed bool) {
			t.Helper()
			answers, err := n.Explain(n.Context(), api.PolicyQuestion{
				From: "198.51.100.10", To: n.kernel.host[0].String(), Port: port, Protocol: protocol,
			})
			if err != nil || len(answers) != 1 || answers[0].Allowed != allowed {
				t.Errorf("%s port %d: %+v, %v; want allowed = %v", protocol, port, answers, err, allowed)
			}
		}
		want("TCP", 7970, true)
		want("UDP", 7970, true)
		want("UDP", 51871, false)
		put(n, n.tables.Peers, table.Peer{Name: "west", ID: 2, Path: identity.PathPublic})
		want("UDP", 51871, true)
		want("TCP", 51871, false)
	})
}
