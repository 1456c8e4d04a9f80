package tunnels

import (
	"testing"

	"causeway/identity"
)

// Both clusters have the same ID and pod CIDR, so only the alias IDs keep their
// tunnel addresses apart. Either node's list of aliased clusters is enough.
func TestTunnelEndsAgreeWithAliasIDs(t *testing.T) {
	derive := func(self, peer identity.Node, local, knownAs identity.ClusterID) identity.Tunnel {
		peer.ClusterID, peer.IDAlias = local, identity.IDAlias{Real: peer.ClusterID, KnownAs: knownAs}
		rules := tunnelRules{self: self, mode: identity.EncryptAll, slots: []uint8{0}, mtu: testMTUs}
		return rules.derive(peer, nil, transitionPeriod, 0, none)
	}
	east := tunnelNode("east", 1, 0)
	west := tunnelNode("west", 1, 0)
	west.ClusterID = east.ClusterID
	west.PodCIDRs = east.PodCIDRs
	east.Aliased = []int{200}
	there := derive(east, west, 200, 130)
	back := derive(west, east, 130, 200)
	if there.Mode != identity.TunnelWireGuard || !there.Mesh || !back.Mesh || there.Local == there.Remote ||
		there.Local != back.Remote || there.Remote != back.Local {
		t.Errorf("the two ends disagree: %+v and %+v", there, back)
	}
}
