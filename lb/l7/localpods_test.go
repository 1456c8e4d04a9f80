package l7

import (
	"net/netip"
	"testing"

	"causeway/identity"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
)

// onePeer knows one pod of a peer, and its node.
type onePeer struct {
	LocalPods
	pod, node netip.Addr
	identity  identity.Number
}

func (p onePeer) Remote(a netip.Addr, _ uint8) (identity.Number, netip.Addr, bool) {
	return p.identity, p.node, a == p.pod
}

// Behind has the pod connect from its node's address.
func (p onePeer) Behind(client, _ netip.AddrPort) (identity.Number, bool) {
	return p.identity, client.Addr() == p.node
}

func TestClientsFromOtherNodesKeepTheirIdentity(t *testing.T) {
	peer := onePeer{
		pod: netip.MustParseAddr("10.2.1.5"), node: netip.MustParseAddr("172.29.2.11"), identity: identity.Compose(2, 300),
	}
	outside := netip.MustParseAddr("198.51.100.7")
	world := uint32(identity.World)
	var pods newPods
	pods.open(func(string) (LocalPods, error) { return peer, nil }, state.Self{Maps: "maps"})

	for name, c := range map[string]struct {
		cluster    uint8
		from, seen netip.Addr
		tag        uint32
	}{
		"a peer's pod":                   {1, peer.pod, peer.node, uint32(peer.identity) | identity.Masqueraded},
		"a pod outside the tunnel":       {1, peer.node, peer.node, uint32(peer.identity) | identity.Masqueraded | identity.Claimed},
		"an external client":             {1, outside, outside, world},
		"a datapath that lacks the flag": {0, peer.pod, peer.pod, world},
	} {
		client := exchange.Client{Address: netip.AddrPortFrom(c.from, 40000), Pod: state.Client{Identity: world}}
		pods.identifyRemote(state.Self{ClusterID: c.cluster}, &client)
		if client.Address.Addr() != c.seen || client.Pod.Identity != c.tag {
			t.Errorf("%s is %s with the tag %#x, want %s with %#x", name, client.Address, client.Pod.Identity, c.seen, c.tag)
		}
	}
}
