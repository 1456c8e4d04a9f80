package policies

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/policy"
)

const ofGateways = `endpointSelector: {matchExpressions: [{key: "reserved:ingress", operator: Exists}]}, `

func ccnp(spec string) string {
	return "{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy, metadata: {name: edge}, spec: {" + spec + "}}"
}

// proxyView is what a gateway proxy has made of the node's feed.
type proxyView struct {
	*testNode
	mu   sync.Mutex
	view policy.GatewayView
	stop func()
}

func (n *testNode) gatewayProxy() *proxyView {
	p := &proxyView{testNode: n}
	inputs, take := n.NewGatewayFeed()
	step := func(statedb.ReadTxn) (time.Time, error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, u := range take() {
			var received policy.GatewayUpdate
			text, _ := json.Marshal(u)
			if err := json.Unmarshal(text, &received); err != nil {
				n.Error(err)
			}
			p.view.Apply(&received)
		}
		return time.Time{}, nil
	}

	ctx, cancel := context.WithCancel(n.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = table.NewFollow(n.tables, inputs...).Run(ctx, step) })
	p.stop = func() { cancel(); running.Wait() }
	n.advance(0)
	return p
}

// admits checks both the proxy and explain, for a connection from peer that speaks for client.
func (p *proxyView) admits(peer, client string, want bool) {
	p.Helper()
	c := policy.GatewayClient{Peer: netip.MustParseAddr(peer), Address: netip.MustParseAddr(client)}
	p.mu.Lock()
	got := p.view.Ingress(c, 80).Enforced.Allowed
	p.mu.Unlock()

	explained := p.ExplainGatewayClient(p.Context(), c.Peer, c.Address, 80, nil)
	if got != want || explained.Allowed != want {
		p.Errorf("%s for %s: the proxy admits it: %t, want %t. Explain says: %s", peer, client, got, want, explained.Why)
	}
}

func (p *proxyView) reaches(backend identity.Endpoint, want bool) {
	p.Helper()
	p.mu.Lock()
	got := p.view.Egress(netip.AddrPortFrom(backend.Address, 8080)).Enforced.Allowed
	p.mu.Unlock()

	if got != want {
		p.Errorf("the proxy reaches %s: %t, want %t", backend.Name, got, want)
	}
	p.wantWays("ingress "+backend.Name+" 8080", map[bool]string{true: "+", false: "-"}[want]+backend.Name)
}

func TestGatewayClientsObeyPolicies(t *testing.T) {
	const office, stranger, pod, ownNode = "192.0.2.7", "203.0.113.9", "10.1.1.9", "172.29.1.11"
	const notSystem = "endpointSelector: {matchExpressions: [{key: io.kubernetes.pod.namespace, operator: NotIn, values: [kube-system]}]}, "
	const onlyPods = "endpointSelector: {matchExpressions: [{key: io.kubernetes.pod.namespace, operator: Exists}]}, "
	const denyOffice = "ingressDeny: [{fromCIDR: [192.0.2.0/24]}], "
	const open = "enableDefaultDeny: {ingress: false}"

	// The results are for office, stranger, pod and ownNode.
	for spec, want := range map[string]string{
		"endpointSelector: {}, ingress: [{fromEntities: [cluster]}]":              "--++",
		notSystem + "ingress: [{}]":                                               "---+",
		onlyPods + "ingress: [{}]":                                                "++++",
		ofGateways + "ingress: [{fromCIDR: [192.0.2.0/24, 10.0.0.0/8]}]":          "+--+",
		ofGateways + `ingress: [{toPorts: [{ports: [{port: "443"}]}]}]`:           "---+",
		ofGateways + "ingress: [{fromEndpoints: [{matchLabels: {app: caller}}]}]": "--++",
		ofGateways + denyOffice + open:                                            "-+++",
		ofGateways + "ingressDeny: [{fromEntities: [host]}], " + open:             "+++-",
		ofGateways + denyOffice + "ingress: [{fromEntities: [all]}]":              "-+++",
	} {
		t.Run(spec, func(t *testing.T) {
			onNode(t, func(n *testNode) {
				n.must(putNodeAddresses(n))
				p := n.gatewayProxy()
				defer p.stop()

				n.apply(ccnp(spec))
				n.pod("east", "caller", pod)
				for i, client := range []string{office, stranger, pod, ownNode} {
					p.admits(client, client, want[i] == '+')
				}
			})
		})
	}
}

func putNodeAddresses(n *testNode) error {
	txn := n.tables.DB.WriteTxn(n.tables.Addresses)
	defer txn.Commit()
	return table.PutNodeAddresses(txn, n.tables, n.config.Node)
}

func TestPeersPodsCannotPassAsTheirNode(t *testing.T) {
	onNode(t, func(n *testNode) {
		const ours, theirs = "172.29.1.12", "172.29.2.11"
		txn := n.tables.DB.WriteTxn(n.tables.Nodes, n.tables.Addresses)
		for cluster, address := range map[string]string{"east": ours, "west": theirs} {
			node := identity.Node{Cluster: cluster, Name: "node2", Address: netip.MustParseAddr(address)}
			_, err := table.Put(txn, n.tables.Nodes, node, table.Equal)
			n.must(errors.Join(err, table.PutNodeAddresses(txn, n.tables, node)))
		}
		txn.Commit()
		put(n, n.tables.Peers, table.Peer{Name: "west"})
		n.pod("west", "foe", "10.2.1.9")
		p := n.gatewayProxy()
		defer p.stop()

		const allow = ofGateways + "ingress: [{fromEntities: [cluster-mesh]}]"
		n.apply(ccnp(allow))
		p.admits(theirs, theirs, true)

		n.apply(ccnp(allow + ", ingressDeny: [{fromEndpoints: [{matchLabels: {app: foe}}]}]"))
		p.admits(theirs, theirs, false)
		p.admits(ours, ours, true)
	})
}

func TestForwardedAddressesProveNothing(t *testing.T) {
	onNode(t, func(n *testNode) {
		const balancer, office = "198.51.100.1", "192.0.2.7"
		_, friend, foe := n.threePods()
		n.apply(ccnp(ofGateways + "ingress: [{fromEntities: [cluster]}, {fromCIDR: [192.0.2.0/24]}], " +
			"ingressDeny: [{fromEndpoints: [{matchLabels: {app: foe}}]}]"))
		p := n.gatewayProxy()
		defer p.stop()

		p.admits(balancer, office, true)
		p.admits(balancer, friend.Address.String(), false)
		p.admits(friend.Address.String(), "203.0.113.9", false)
		p.admits(friend.Address.String(), office, true)
		p.admits(foe.Address.String(), office, false)

		// The address of a deleted pod no longer has its rights.
		p.admits(friend.Address.String(), friend.Address.String(), true)
		remove(n, n.tables.Addresses, identity.Address{Cluster: "east", Prefix: hostPrefix(friend.Address)})
		p.admits(friend.Address.String(), friend.Address.String(), false)
	})
}

func TestGatewayBackendsObeyPolicies(t *testing.T) {
	onNode(t, func(n *testNode) {
		_, friend, foe := n.threePods()
		p := n.gatewayProxy()
		defer p.stop()
		p.reaches(foe, true)

		n.apply(ccnp(ofGateways + "egress: [{toEndpoints: [{matchLabels: {app: friend}}]}]"))
		p.reaches(friend, true)
		p.reaches(foe, false)

		n.apply(ccnp("endpointSelector: {matchLabels: {app: client}}, egress: [{}]"))
		p.reaches(foe, true)
	})
}
