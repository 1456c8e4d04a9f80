package policies

import (
	"net/netip"
	"testing"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/k8s/watch"
	"causeway/lb"
)

func TestOriginsFollowTheRules(t *testing.T) {
	const clusterPolicy = "{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: server}, " +
		"spec: {priority: 1, subject: {namespaces: {}}, "
	const (
		denyAll  = ", ingress: [{action: Deny, from: [{namespaces: {}}]}]}}"
		allowAll = ", ingress: [{action: Accept, from: [{namespaces: {}}]}]}}"
	)
	both := datapath.Origins{Peers: true, OwnPods: true, ByQuestion: true}
	all := datapath.Origins{Peers: true, OwnPods: true, Outsiders: true}

	for name, c := range map[string]struct {
		link, manifest string
		origins        datapath.Origins
		deniesClients  bool
	}{
		"an allow rule":   {"veth", cnp("server", "ingress: [{fromEndpoints: [{}]}]"), datapath.Origins{Peers: true}, false},
		"outsiders":       {"veth", cnp("server", "ingressDeny: [{fromCIDR: [192.0.2.0/24]}]"), all, true},
		"no pods":         {"veth", cnp("server", "egressDeny: [{toEntities: [world]}]"), datapath.Origins{}, false},
		"ingressDeny":     {"veth", cnp("server", "ingressDeny: [{fromEndpoints: [{}]}]"), both, true},
		"another subject": {"veth", cnp("other", "ingressDeny: [{fromEndpoints: [{}]}]"), both, false},
		"egressDeny":      {"veth", cnp("server", "egressDeny: [{toEndpoints: [{}]}]"), datapath.Origins{OwnPods: true}, false},
		"Admin Accept":    {"veth", clusterPolicy + "tier: Admin" + allowAll, datapath.Origins{Peers: true}, false},
		"Admin Deny":      {"cali", clusterPolicy + "tier: Admin" + denyAll, both, true},
		"Baseline Deny":   {"veth", clusterPolicy + "tier: Baseline" + denyAll, both, true},
		"beside Calico":   {"cali", clusterPolicy + "tier: Baseline" + denyAll, datapath.Origins{Peers: true, ByQuestion: true}, false},
	} {
		t.Run(name, func(t *testing.T) {
			onNode(t, func(n *testNode) {
				n.config.Node.Chained = true
				server := n.pod("east", "server", "10.1.1.2")
				server.HostLink = c.link
				n.restart(server)
				n.apply(c.manifest)

				scope := n.kernel.subjects[server.IfIndex].Scope
				n.kernel.origins.Denials = identity.PodDenials{} // TestNodesAreAskedForPeersRules has them.
				if n.kernel.origins != c.origins || scope.DeniesClients != c.deniesClients {
					n.Errorf("the origins are %+v, and the scope is %+v", n.kernel.origins, scope)
				}
			})
		})
	}
}

func TestExplainFollowsKubeProxyAndPortmap(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.Node.Chained = true
		n.restart()
		friend := n.withPorts()
		web := lb.Name{Namespace: "default", Name: "web"}
		put(n, n.tables.Services, lb.Service{
			Cluster: "east", Name: web, Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: 80, NodePort: 30090}},
		})
		txn := n.tables.DB.WriteTxn(n.tables.Backends, n.tables.Stale)
		if err := table.PutSlice(txn, n.tables, lb.Slice{
			Cluster: "east", Service: web, Slice: "web", Ports: []lb.BackendPort{{Protocol: l4.TCP, Port: 8080}},
			Backends: []lb.SliceBackend{{Address: friend.Address}},
		}); err != nil {
			n.Fatal(err)
		}
		txn.Commit()

		n.kernel.host = []netip.Addr{n.config.Node.Address}
		n.Policies.cfg.RunningPods = func() ([]watch.RunningPod, <-chan struct{}) {
			ports := []watch.HostPort{{Port: 80, Target: 8080, Protocol: l4.TCP}}
			return []watch.RunningPod{{Addresses: friend.Addresses(), HostPorts: ports}}, nil
		}

		n.apply(cnp("friend", "ingress: [{fromEntities: [all]}], ingressDeny: [{fromCIDR: [198.51.100.0/24]}, "+
			"{fromEndpoints: [{matchExpressions: [{key: app, operator: In, values: [client, guest]}]}]}]"))
		for _, port := range []string{"node/node1 80", "node/node1 30090", "node/node2 30090"} {
			for _, client := range []string{"client", "west/default/guest", "198.51.100.10"} {
				n.wantWays(client+" "+port, "-friend")
			}
			n.wantWays("203.0.113.10 "+port, "+friend")
		}

		n.apply(cnp("friend", "ingress: [{fromEntities: [all]}]"))
		n.wantWays("client node/node1 80", "+friend")
		n.apply(cnp("client", "egress: [{toEntities: [all]}], egressDeny: [{toEndpoints: [{matchLabels: {app: friend}}]}]"))
		n.wantWays("client node/node1 80", "-friend")
	})
}
