package tunnels

import (
	"testing"

	"causeway/identity"
)

func TestTunnelsOfANumberedNode(t *testing.T) {
	self := tunnelNode("east", 1, 0)
	peer := tunnelNode("west", 1, 0)
	self.PodCIDRs = nil
	self.Number = 3
	self.Families = []identity.Family{identity.IPv4}
	derive := func(from, to identity.Node) identity.Tunnel {
		rules := tunnelRules{self: from, mode: identity.EncryptInterCluster, slots: []uint8{0}, mtu: testMTUs}
		return rules.derive(to, nil, transitionPeriod, 0, none)
	}
	there := derive(self, peer)
	back := derive(peer, self)
	if there.Mode != identity.TunnelWireGuard || there.Local.String() != "254.0.0.6" || there.Local != back.Remote ||
		there.Remote != back.Local {
		t.Errorf("the two ends disagree: %+v and %+v", there, back)
	}
}
