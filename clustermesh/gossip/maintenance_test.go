package gossip

import (
	"testing"
	"time"

	"causeway/identity"
)

func TestGrantsExpireWithTheirSigningKey(t *testing.T) {
	key := newKey(t)
	node := identity.Node{Cluster: "west", Name: "node1", GossipKey: publicOf(key)}
	node.Version.Incarnation = 2
	nodes := map[identity.NodeName]identity.Node{node.NodeName(): node}
	g := &Gossip{dir: &directory{nodes: nodes}}

	grants := Delta{Cluster: node.Cluster, Node: node.Name, Key: grantsKey(node.NodeName()), Incarnation: 1}
	grants.sign(key)
	if g.canExpire(&grants, time.Now()) {
		t.Error("grants expire although their signer only restarted")
	}

	grants.sign(newKey(t))
	if !g.canExpire(&grants, time.Now()) {
		t.Error("grants that nobody can verify any more are kept")
	}

	grants.Incarnation = 2
	if grants.isObsoleteGrants(node) {
		t.Error("forged grants of the current incarnation would not be reported")
	}
}
