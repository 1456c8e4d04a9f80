package gossip

import (
	"fmt"
	"testing"
	"time"

	"causeway/identity"
)

// burst returns a message with n entries of a node.
func burst(from *node, n int) event {
	var deltas []Delta
	for i := range n {
		d := Delta{
			Cluster: from.Self.Cluster, Node: from.Self.Node, Incarnation: 1, Sequence: uint64(i + 1), Value: []byte("{}"),
			Key: fmt.Sprintf("slices/%s/default/service-%d/%s", from.Self.Cluster, i, from.Self.Node),
		}
		d.sign(from.SigningKey)
		deltas = append(deltas, d)
	}
	return event{pool: meshPool, kind: evMessage, payload: message(msgDeltas, deltas), at: time.Now()}
}

func TestBurstDelaysNeitherVerdictsNorOtherClusters(t *testing.T) {
	m := newMesh(t)
	self := m.add("east/n1")
	busy := m.add("west/n1")
	dead := m.add("west/n2")
	quiet := m.add("north/n1")
	self.SetNodes(m.rows())

	v := newVerdict(dead.Self, nil, verdict{State: identity.NodeDead}, time.Now())
	v.Cluster = busy.Self.Cluster
	v.Node = busy.Self.Node
	v.sign(busy.SigningKey)
	const entries = 20 * backlogStep
	self.inbox.push(burst(busy, entries))
	self.inbox.push(burst(quiet, 1))
	self.inbox.push(event{pool: meshPool, kind: evMessage, payload: message(msgDeltas, []Delta{v}), at: time.Now()})

	self.runOnce(time.Now())
	if got := self.liveness("west/n2").State; got != identity.NodeDead {
		t.Errorf("after one iteration, the dead node is %q", got)
	}
	if _, ok := self.entry("slices/north/default/service-0/n1"); !ok {
		t.Error("north's entry waits behind west's")
	}
	if len(self.entries) > backlogStep {
		t.Errorf("one iteration verified %d entries with the lock held", len(self.entries))
	}

	for self.runOnce(time.Now()) == 0 {
	}
	if len(self.entries) != entries+1 {
		t.Errorf("%d of %d entries were delivered", len(self.entries), entries+1)
	}
}

func TestFullLedgerTakesVerdicts(t *testing.T) {
	l := newLedger()
	now := time.Now()
	for i := range maxEntries {
		if err := l.put(Delta{Cluster: "east", Node: "n1", Key: fmt.Sprintf("slices/east/default/s%d/n1", i)}, now); err != nil {
			t.Fatal(err)
		}
	}

	if err := l.put(Delta{Cluster: "east", Node: "n1", Key: "verdicts/east/n2"}, now); err != nil {
		t.Errorf("a node with many backends cannot report a failure: %v", err)
	}
}
