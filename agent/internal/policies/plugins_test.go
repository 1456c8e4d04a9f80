package policies

import (
	"strings"
	"testing"

	"causeway/policy"
	"causeway/policy/manifest"
)

func TestPluginPolicyIsolatesTowardPeers(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.Node.Chained = true
		n.restart()
		client := n.pod("east", "client", "10.1.1.2")
		local := n.pod("east", "local", "10.1.1.3")
		friend := n.pod("west", "friend", "10.2.1.2")
		foe := n.pod("west", "foe", "10.2.1.3")
		calico := manifest.PluginTypes[0].Read("east", "", "closed", map[string]any{"selector": "app == 'client'"})
		n.declare(calico)

		n.want(client, friend, false)
		n.want(local, friend, true)
		if scope := n.kernel.subjects[client.IfIndex].Scope; scope.Enforced != [2]bool{} {
			n.Errorf("the traffic that the plugin sees is judged too: %+v", scope)
		}
		n.explains("client", "local", true)
		n.explains("client", "198.51.100.10", true)
		n.warns("isolated toward peers")
		side, err := n.newExplainer(n.Context(), n.applied.Load(), "").evaluate(sideQuestion{
			From: "client", To: "west/default/friend", Port: 80, Protocol: "TCP",
		})
		if err != nil || !strings.Contains(side.Why, "isolated by "+calico.Ref.String()) {
			n.Errorf("explain: %+v, %v", side, err)
		}

		// With this policy, Causeway also judges the traffic that the plugin allows.
		n.apply(cnp("client", "enableDefaultDeny: {egress: false}, egressDeny: [{toCIDR: [192.0.2.0/24]}]"))
		n.want(client, friend, false)
		n.want(client, local, true)
		n.explains("client", "198.51.100.10", true)
		for _, proxied := range []bool{false, true} {
			side, err := n.newExplainer(n.Context(), n.applied.Load(), "").evaluate(sideQuestion{
				From: "client", To: "local", Port: 80, Protocol: "TCP", Proxied: proxied,
			})
			if err != nil || side.Allowed == proxied {
				n.Errorf("explain to a local pod, proxied = %t: %+v, %v", proxied, side, err)
			}
		}

		n.apply(cnp("client", "enableDefaultDeny: {egress: false}, "+
			"egress: [{toEndpoints: [{matchLabels: {app: friend, "+policy.ClusterLabel+": west}}]}]"))
		n.want(client, friend, true)
		n.want(client, foe, false)

		n.declare(manifest.PluginTypes[0].Read("east", "", "closed", map[string]any{"preDNAT": true}))
		n.want(client, foe, true)
	})
}

func TestNetworkPolicyAdmitsPeersUnderAPluginPolicy(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.Node.Chained = true
		n.restart()
		client := n.pod("east", "client", "10.1.1.2")
		friend := n.pod("west", "friend", "10.2.1.2")
		n.declare(manifest.PluginTypes[0].Read("east", "", "closed", nil))
		n.want(client, friend, false)

		n.apply(knp("client", "egress: [{to: [{podSelector: {matchLabels: {"+policy.ClusterLabel+": west}}}]}]"))
		n.want(client, friend, true)
	})
}

func TestUnreadablePluginIsolatesOnlyTowardPeers(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.Node.Chained = true
		n.config.Mode = policy.Mode{Enforcement: policy.EnforceAlways, Plugin: "Calico with its own etcd"}
		n.restart()
		client := n.pod("east", "client", "10.1.1.2")
		local := n.pod("east", "local", "10.1.1.3")
		friend := n.pod("west", "friend", "10.2.1.2")

		n.want(client, friend, false)
		if scope := n.kernel.subjects[client.IfIndex].Scope; scope.Enforced != [2]bool{} {
			n.Errorf("the traffic that the plugin sees is judged too: %+v", scope)
		}
		n.explains("client", "local", true)

		n.apply(cnp("client", "enableDefaultDeny: {egress: false}, "+
			"egress: [{toEndpoints: [{matchLabels: {app: friend, "+policy.ClusterLabel+": west}}]}]"))
		n.want(client, friend, true)
		n.want(client, local, true)
	})
}
