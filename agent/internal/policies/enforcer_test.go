package policies

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/policy"
)

const toFriend = "egress: [{toEndpoints: [{matchLabels: {app: friend}}]}]"

func (n *testNode) threePods() (client, friend, foe identity.Endpoint) {
	return n.pod("east", "client", "10.1.1.2"), n.pod("east", "friend", "10.1.1.3"), n.pod("east", "foe", "10.1.1.4")
}

// A verdict on which the old and the new policy agree holds after every write.
func TestUpdatesHaveNoGap(t *testing.T) {
	onNode(t, func(n *testNode) {
		client, friend, foe := n.threePods()
		n.apply(cnp("client", toFriend))
		n.kernel.afterWrite = func() { n.want(client, friend, true); n.want(client, foe, false) }
		random := rand.New(rand.NewPCG(1, 1))
		for i := range 40 {
			rules := []string{
				"egress: [{toEndpoints: [{matchExpressions: [{key: app, operator: In, values: [friend, x%d]}]}]}]",
				"egress: [{toEntities: [all]}], egressDeny: [{toEndpoints: [{matchExpressions: [{key: app, operator: In, values: [foe, x%d]}]}]}]",
			}[random.IntN(2)]
			n.apply(cnp("client", fmt.Sprintf(rules, random.IntN(3))))
			n.advance(time.Duration(random.IntN(3)) * gcInterval)
			if i%10 == 0 {
				n.restart(client, friend, foe)
			}
		}
		n.advance(5 * gcInterval)
		if len(n.kernel.sets) != 1 ||
			len(n.kernel.identities[friend.Identity])+len(n.kernel.identities[foe.Identity]) != 1 {
			n.Errorf("stale entries remain: %d sets, peers %v", len(n.kernel.sets), n.kernel.identities)
		}
	})
}

func TestFullMapsFailClosedAndRecover(t *testing.T) {
	for _, method := range []string{"PutSet", "PutRanges", "PutIdentity"} {
		t.Run(method, func(t *testing.T) {
			onNode(t, func(n *testNode) {
				client, friend, foe := n.threePods()
				n.apply(cnp("foe", "egress: [{toEndpoints: [{}]}]"))
				n.kernel.full = method
				n.apply(cnp("client", toFriend))
				n.advance(2 * retryInterval)
				n.want(client, foe, false)
				n.want(foe, friend, true)
				if got := fmt.Sprint(n.Problems()); !strings.Contains(got, "default/client") ||
					!strings.Contains(got, "map is full") {
					n.Errorf("problems: %s", got)
				}
				n.kernel.full = ""
				n.advance(2 * retryInterval)
				n.want(client, friend, true)
				if len(n.Problems()) > 0 {
					n.Errorf("problems remain: %q", n.Problems())
				}
			})
		})
	}
}

func TestUnprotectedPodIsNotAdmitted(t *testing.T) {
	for _, method := range []string{"Open", "Move", "Attach"} {
		t.Run(method, func(t *testing.T) {
			onNode(t, func(n *testNode) {
				n.apply(cnp("client", toFriend))
				n.kernel.full = method
				client := n.pod("east", "client", "10.1.1.2")
				if n.Admit(n.Context(), client) == nil {
					n.Error("the pod starts without its policy")
				}
				n.kernel.full = ""
				n.advance(2 * retryInterval)
				n.must(n.Admit(n.Context(), client))
			})
		})
	}
}

// unresponsiveStore is an etcd that never responds to a watch.
type unresponsiveStore struct{ kvstore.Store }

func (unresponsiveStore) Watch(ctx context.Context, _ string) <-chan kvstore.Batch {
	batches := make(chan kvstore.Batch)
	context.AfterFunc(ctx, func() { close(batches) })
	return batches
}

func TestRestartWithoutEtcd(t *testing.T) {
	onNode(t, func(n *testNode) {
		client, friend, foe := n.threePods()
		n.apply(cnp("client", toFriend))
		n.apply(cnp("late", toFriend))
		n.kernel.afterWrite = func() { n.want(client, friend, true); n.want(client, foe, false) }
		n.config.Store = unresponsiveStore{n.config.Store}
		n.restart(client, friend, foe)
		late := n.pod("east", "late", "10.1.1.5")
		n.want(late, friend, true)
		n.want(late, foe, false)
		if len(n.kernel.sets) != 1 {
			n.Errorf("pods with equal rules use %d sets", len(n.kernel.sets))
		}
	})
}

var acceptWest = policy.Document{Cluster: "east", Kind: policy.KindConsent, Name: "west"}

func TestSharedPolicy(t *testing.T) {
	onNode(t, func(n *testNode) {
		client, friend, foe := n.threePods()
		put(n, n.tables.Documents, n.parse("west", cnp("client", toFriend)))
		n.want(client, foe, true)
		n.declare(acceptWest)
		n.want(client, friend, true)
		n.want(client, foe, false)

		n.config.Mesh = fakeMesh{westDown: true}
		n.restart(client, friend, foe)
		n.Settle()
		n.advance(time.Minute)
		n.want(client, foe, false)

		n.config.Mesh = fakeMesh{} // West is back, and has deleted it.
		n.restart(client, friend, foe)
		n.Settle()
		n.advance(time.Minute)
		n.want(client, foe, true)
	})
}

func TestRestrictionsCoverRealAddresses(t *testing.T) {
	const deny = `{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: deny},
 spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, egress: [{action: Deny, to: [{networks: [%s]}]}]}}`
	block := func(text string) string { return knp("client", "egress: [{to: [{ipBlock: {"+text+"}}]}]") }
	for name, c := range map[string]struct {
		manifest      string
		first, second bool
	}{
		"wide except":   {block("cidr: 0.0.0.0/0, except: [10.0.0.0/8]"), false, false},
		"narrow except": {block("cidr: 0.0.0.0/0, except: [10.1.1.0/24]"), false, true},
		"allowed real":  {block("cidr: 10.0.0.0/8"), false, false},
		"allowed alias": {block("cidr: 100.104.1.0/24"), true, false},
		"wide deny":     {fmt.Sprintf(deny, "10.0.0.0/8"), false, false},
		"narrow deny":   {fmt.Sprintf(deny, "10.1.2.5/32"), true, false},
	} {
		t.Run(name, func(t *testing.T) {
			onNode(t, func(n *testNode) {
				client := n.pod("east", "client", "10.1.1.2")
				first := n.pod("west", "first", "100.104.1.5")
				second := n.pod("west", "second", "100.104.2.5")
				n.apply(c.manifest)
				alias := identity.Alias{
					Real: netip.MustParsePrefix("10.1.0.0/16"), Local: netip.MustParsePrefix("100.104.0.0/16"),
				}
				put(n, n.tables.Peers, table.Peer{Name: "west", ID: 2, Aliases: identity.Aliases{alias}})
				n.config.Mesh = fakeMesh{westDown: true}
				for range 2 {
					n.want(client, first, c.first)
					n.want(client, second, c.second)
					n.restart(client)
				}
			})
		})
	}
}

var shop = lb.Name{Namespace: "default", Name: "shop"}

func TestToServicesAllowsRemoteBackends(t *testing.T) {
	onNode(t, func(n *testNode) {
		client := n.pod("east", "client", "10.1.1.2")
		local := n.pod("east", "shop", "10.1.1.3")
		remote := n.pod("west", "store", "10.2.1.2")
		lookalike := n.pod("west", "shop", "10.2.1.3")
		ours := lb.Service{Cluster: "east", Name: shop, Global: true, Selector: map[string]string{"app": "shop"}}
		theirs := lb.Service{Cluster: "west", Name: shop, Global: true, Shared: true}
		backend := lb.Backend{Cluster: "west", Service: shop, Address: remote.Address}
		put(n, n.tables.Services, ours)
		n.apply(cnp("client", "egress: [{toServices: [{k8sService: {serviceName: shop, namespace: default}}]}]"))
		put(n, n.tables.Services, theirs)
		put(n, n.tables.Backends, backend)
		n.want(client, local, true)
		n.want(client, remote, true)
		n.want(client, lookalike, false)

		put(n, n.tables.Services, lb.Service{Cluster: "west", Name: shop, Global: true})
		n.want(client, remote, false) // not shared
		put(n, n.tables.Services, theirs)

		remove(n, n.tables.Backends, backend)
		n.want(client, remote, true) // draining
		n.advance(drainPeriod)
		n.want(client, remote, false)

		put(n, n.tables.Backends, backend)
		remove(n, n.tables.Backends, backend)
		n.want(client, n.pod("west", "successor", remote.Address.String()), false)

		put(n, n.tables.Backends, backend)
		n.config.Mesh = fakeMesh{westDown: true}
		n.seed = func() { put(n, n.tables.Services, ours) }
		n.restart(client)
		n.advance(2 * drainPeriod)
		n.want(client, remote, true)
	})
}

func TestChainedScope(t *testing.T) {
	egress := [2]bool{policy.Egress: true}
	both := [2]bool{true, true}
	denyWorld := cnp("client", "egressDeny: [{toEntities: [world]}]")
	closed := knp("client", "policyTypes: [Ingress, Egress]")
	for name, c := range map[string]struct {
		cluster, manifest, veth, warning string
		scope                            datapath.PolicyScope
	}{
		"Cilium kind":       {"east", denyWorld, "veth1", "", datapath.PolicyScope{Enforced: egress, Audited: egress}},
		"Cilium underneath": {"east", denyWorld, "lxc1", "only if the primary CNI plugin", datapath.PolicyScope{}},
		"NetworkPolicy":     {"east", closed, "veth1", "only if the primary CNI plugin", datapath.PolicyScope{}},
		"shared":            {"west", closed, "lxc1", "", datapath.PolicyScope{Enforced: both, Audited: both}},
		"audited": {"east", strings.Replace(denyWorld, "metadata: {",
			`metadata: {annotations: {causeway.io/audit: "true"}, `, 1), "veth1", "",
			datapath.PolicyScope{Audited: egress}},
	} {
		t.Run(name, func(t *testing.T) {
			onNode(t, func(n *testNode) {
				client := n.pod("east", "client", "10.1.1.2")
				client.HostLink = c.veth
				n.config.Node.Chained = true
				n.kernel.cilium = true
				n.restart(client)
				n.declare(acceptWest)
				put(n, n.tables.Documents, n.parse(c.cluster, c.manifest))
				if got := n.kernel.subjects[client.IfIndex].Scope; got != c.scope {
					n.Errorf("scope %+v, want %+v", got, c.scope)
				}
				n.warns(c.warning)
				n.explains("client", "198.51.100.10", !c.scope.Enforced[policy.Egress])
			})
		})
	}
}

// Cilium's interface outlives it, and control plane nodes often have no pods.
func TestChainedFirewallAfterCiliumIsRemoved(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.Node.Chained = true
		n.kernel.cilium = true
		n.restart()
		n.apply("{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy, metadata: {name: firewall}, spec: {nodeSelector: {}, ingress: [{}]}}")
		if !n.kernel.subjects[datapath.NodeLink].Scope.Enforced[policy.Ingress] {
			n.Error("the node is open to the world")
		}
		n.warns("node ports")
	})
}

func TestChainedWarnings(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.Node.Chained = true
		n.restart()
		for rules, want := range map[string]string{
			"ingress: [{}]":                                                   "",
			"ingress: [{fromEndpoints: [{}]}]":                                "masquerades",
			"ingress: [{fromEntities: [remote-node]}]":                        "masquerades",
			"egress: [{toEndpoints: [{}], authentication: {mode: required}}]": "",
		} {
			n.apply(cnp("client", rules))
			n.warns(want)
		}
	})
}

func TestFirewallWithInvalidAllowRuleKeepsAccess(t *testing.T) {
	onNode(t, func(n *testNode) {
		for _, rule := range []string{
			`{"fromEndpoints": [{}], "authentication": {"mode": "required"}}`,
			`{"fromRequires": [{"matchLabels": {"env": "prod"}}]}`,
		} {
			put(n, n.tables.Documents, policy.Document{
				Cluster: "east", Kind: policy.KindCiliumClusterwide, Name: "firewall",
				Body: []byte(`{"spec": {"nodeSelector": {}, "ingress": [{"fromCIDR": ["198.51.100.10/32"]}, ` +
					rule + `]}}`),
			})
			n.explains("198.51.100.10", n.kernel.host[0].String(), true)
			n.explains("198.51.100.11", n.kernel.host[0].String(), false)
		}
	})
}

func TestExplainOfTheOwnNode(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.pod("east", "client", "10.1.1.2")
		put(n, n.tables.Addresses, identity.Address{
			Cluster: "east", Node: "node1", Prefix: hostPrefix(n.config.Node.Address), Identity: identity.Host,
		})
		for rule, allowed := range map[string]bool{
			`{fromEntities: [world]}`:              true,
			`{fromEntities: [host]}`:               false,
			`{toPorts: [{ports: [{port: "80"}]}]}`: false,
		} {
			n.apply(cnp("client", "ingressDeny: ["+rule+"]"))
			n.explains("node/node1", "client", allowed)
			n.warns("")
		}
	})
}

func TestDenyingTheAPIServerCoversItsOwnNode(t *testing.T) {
	onNode(t, func(n *testNode) {
		pod := n.pod("east", "client", "10.1.1.2")
		put(n, n.tables.Addresses, identity.Address{
			Cluster: "east", Node: "node1", Prefix: hostPrefix(n.config.Node.Address), Identity: identity.Host,
		})
		const ownNode = 6 // PEER_OWN_NODE
		want := func(allowed bool) {
			n.Helper()
			n.explains("node/node1", "client", allowed)
			set := n.kernel.sets[n.kernel.subjects[pod.IfIndex].Set]
			denies := slices.ContainsFunc(set.Matches, func(m policy.Match) bool { return slices.Contains(m.Peers, ownNode) })
			if denies == allowed {
				n.Errorf("the kernel denies the own node: %t, want %t", denies, !allowed)
			}
		}

		server := lb.Backend{
			Cluster: "east", Service: lb.Name{Namespace: "default", Name: "kubernetes"}, Address: netip.MustParseAddr("192.0.2.1"),
		}
		put(n, n.tables.Backends, server)
		n.apply(cnp("client", "ingressDeny: [{fromEntities: [kube-apiserver]}]"))
		want(true)

		node := policy.Document{
			Cluster: "east", Kind: policy.KindNode, Name: "node1",
			Addresses: []netip.Prefix{hostPrefix(server.Address)},
		}
		put(n, n.tables.Documents, node)
		want(false)
		remove(n, n.tables.Documents, node)
		want(true)

		server.Address = n.config.Node.Address
		put(n, n.tables.Backends, server)
		want(false)
	})
}
