package datapath_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/policy"
)

// restrict allows a pod to reach only one other pod, and adds rules for
// unrelated peers.
func (p *pod) restrict(t testing.TB, to *pod, rules int) {
	spec := policy.Spec{Isolates: [2]bool{true, true}}
	for i := range rules {
		spec.Rules = append(spec.Rules, policy.Rule{
			Direction: policy.Direction(i % 2),
			Peers:     []policy.Peer{{Kind: policy.Pod, Pods: policy.Selector{policy.Is("app", fmt.Sprint(i/2))}}},
			Ports:     []policy.Port{{Protocol: policy.TCP, First: 7001, Last: uint16(7001 + i)}},
		})
	}
	p.applyPolicy(t, spec, to)
}

// allowOnly lets a pod connect to one port of some pods, and nothing else.
func (p *pod) allowOnly(t testing.TB, port uint16, to ...*pod) {
	p.applyPolicy(t, policy.Spec{Isolates: [2]bool{true, true}, Rules: []policy.Rule{{
		Direction: policy.Egress,
		Peers:     []policy.Peer{{Kind: policy.Pod, Pods: policy.Selector{policy.Is("app", "0")}}},
		Ports:     []policy.Port{{Protocol: policy.TCP, First: port, Last: port}},
	}}}, to...)
}

// applyPolicy applies a policy to a pod. The peers have the label app=0.
func (p *pod) applyPolicy(t testing.TB, spec policy.Spec, peers ...*pod) {
	end := &policy.End{Kind: policy.Pod, Labels: map[string]string{"app": "0"}}
	set := policy.Compile([]*policy.Policy{{Tier: policy.Network, Specs: []policy.Spec{spec}}},
		end, nil)
	kernel := p.node.dp.Policies()
	p.node.ns.do(t, func() {
		must(t, kernel.Open())
		must(t, kernel.PutSet(set))
		for _, peer := range peers {
			must(t, kernel.PutIdentity(peer.row.Identity, policy.NewIndex(set.Peers).Of(end), nil))
		}
		must(t, kernel.Move(datapath.Subject{Endpoint: p.row, Set: set.ID}))
		must(t, kernel.Attach(p.row.IfIndex))
	})
}

// The test-bed covers policies in full. This test is for the kernels that it
// does not run on.
func TestPolicyIsJudged(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	client := m.nodes[0].addPod(300)
	other := m.nodes[0].addPod(301)
	server := m.nodes[1].addPod(300)
	client.restrict(t, server, 2)
	server.restrict(t, client, 2)
	at := netip.AddrPortFrom(server.addr(), 7001)
	server.ns.receive(t, at)
	conn, err := client.ns.dial(t, "tcp4", at)
	if err != nil {
		t.Fatalf("the client that is allowed: %v", err)
	}
	conn.Close()
	if other.ns.connects(t, at) {
		t.Error("another pod connects too")
	}
	if denied, err := server.node.dp.Policies().View().Denials(); len(denied) != 1 ||
		denied[0].PeerIdentity != other.row.Identity || denied[0].Port != at.Port() {
		t.Errorf("denied: %+v, %v", denied, err)
	}
}

func TestDenyRulePrecedesTheOwnNode(t *testing.T) {
	t.Parallel()
	chained := func(opts options) options {
		opts.chained = true
		opts.outside = true
		return opts
	}
	test := func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1)
		n := m.nodes[0]
		add := n.addPod
		if opts.chained {
			add = n.addChainedPod
		}
		server := add(300)
		m.learnRanges()
		server.row.NetNS = server.ns.path()
		open := netip.AddrPortFrom(server.addr(), 7080)
		closed := netip.AddrPortFrom(server.addr(), 7081)
		server.ns.do(t, func() { serveEcho(t, open); serveEcho(t, closed) })

		anybody := []policy.Peer{{Any: true}}
		server.enforce(policy.Ingress, policy.Rule{Action: policy.Deny, Peers: anybody}, policy.Rule{
			Action: policy.Deny, Peers: anybody, DeniesHost: true,
			Ports: []policy.Port{{Protocol: policy.TCP, First: closed.Port(), Last: closed.Port()}},
		})
		n.ns.reach(t, open)
		if n.ns.connects(t, closed) {
			t.Error("the node reaches a port that it is denied")
		}
		n.awaitDenial(t, identity.Host, policy.TCP, closed.Port())
	}

	t.Run("cni", func(t *testing.T) { test(t, options{}) })
	if testenv.Includes(t, testenv.TierRelease) {
		eachFamily(t, func(t *testing.T, opts options) { test(t, chained(opts)) })
	}
}

func TestFullMapOfIdentitiesIsTold(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	kernel := newMesh(t, options{}, 1).nodes[0].dp.Policies()
	err := kernel.Open()
	n := identity.Compose(1, 256)
	for ; err == nil; n++ {
		err = kernel.PutIdentity(n, []policy.ID{2}, nil)
	}
	if !strings.Contains(err.Error(), "policy_peers: it is full with 262144 entries") {
		t.Fatal(err)
	}
	must(t, kernel.PruneIdentities(func(n identity.Number) bool { return n%1000 == 0 }))
	must(t, kernel.PutIdentity(n, nil, nil))
}
