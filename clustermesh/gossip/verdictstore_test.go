package gossip

import (
	"crypto/ed25519"
	"testing"
	"time"

	"causeway/identity"
)

func TestVerdictsOfAReplacedMachineAreDropped(t *testing.T) {
	signer := identity.Node{Cluster: "west", Name: "node1"}
	dir := directory{cfg: &Config{Peers: []string{"west"}}, nodes: map[identity.NodeName]identity.Node{}}
	s := verdictStore{deltas: &replicator{ledger: newLedger()}, onChange: func() {}, public: map[identity.NodeName]verdict{}}
	subjects := []identity.NodeName{{Cluster: "west", Node: "node2"}, {Cluster: "west", Node: "node3"}}
	for _, subject := range subjects { // each by another machine with the signer's name
		public, private, _ := ed25519.GenerateKey(nil)
		signer.GossipKey = public
		dir.all = []identity.Node{signer}
		dir.rebuild()
		s.put(subject, verdict{State: identity.NodeDead})
		d := newVerdict(subject, nil, s.public[subject], time.Now())
		d.Cluster = signer.Cluster
		d.Node = signer.Name
		d.sign(private)
		if err := s.deltas.ledger.put(d, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	s.dropUnverifiable(dir.rekeyed, dir.nodes)
	old := s.stateOf(subjects[0])
	current := s.stateOf(subjects[1])
	if shared := len(s.deltas.ledger.entries); old != identity.NodeAlive || current != identity.NodeDead || shared != 1 {
		t.Errorf("the nodes are %s and %s, with %d verdicts to share; want alive, dead and 1", old, current, shared)
	}
}
