package policies

import (
	"testing"

	"causeway/datapath"
	"causeway/identity"
)

func TestAuthenticationTunnelsOnlyItsPods(t *testing.T) {
	onNode(t, func(n *testNode) {
		encrypted := false
		n.config.Node.Chained = true
		n.config.EncryptInCluster = func(needed bool) { encrypted = needed }
		server := n.pod("east", "server", "10.1.1.2")
		other := n.pod("east", "other", "10.1.1.3")
		n.restart(server, other)
		node := n.config.Node
		node.ClusterTunnel = true
		put(n, n.tables.Nodes, node)
		n.apply(cnp("server", "ingress: [{fromEndpoints: [{matchLabels: {app: client}}], authentication: {mode: required}}]"))
		client := n.pod("east", "client", "10.1.1.4") // Its identity comes after the policy.
		expect := func(when string, on bool) {
			n.Helper()
			for ep, role := range map[*identity.Endpoint]datapath.AuthRole{
				&server: {Subject: on}, &client: {Peer: on}, &other: {},
			} {
				if got := n.kernel.roles[ep.Identity]; got != role {
					n.Errorf("%s: %s has the role %+v, want %+v", when, ep.Name, got, role)
				}
				if got := n.kernel.subjects[ep.IfIndex].Scope.Tunneled; got != (role != datapath.AuthRole{}) {
					n.Errorf("%s: the cluster IPs of %s are translated: %t", when, ep.Name, got)
				}
			}
			if encrypted != on {
				n.Errorf("%s: encrypted is %t", when, encrypted)
			}
		}
		expect("with the rule", true)
		n.apply(cnp("server", "ingress: [{fromEndpoints: [{}]}]"))
		expect("without the rule", false)
	})
}
