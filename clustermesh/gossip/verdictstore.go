package gossip

import (
	"cmp"
	"time"

	"causeway/identity"
)

// verdictStore holds the current verdict on every node, and issues this node's.
type verdictStore struct {
	deltas *replicator
	// onChange is called when a verdict may have changed.
	onChange func()

	// public holds the gossiped verdicts, and private those of this node that no
	// other node could confirm.
	public, private map[identity.NodeName]verdict
}

// publicState returns the gossiped verdict on a node. The default is alive.
func (s *verdictStore) publicState(name identity.NodeName) identity.LivenessState {
	return cmp.Or(s.public[name].State, identity.NodeAlive)
}

// stateOf returns the state that this node acts on. A private verdict takes
// precedence.
func (s *verdictStore) stateOf(name identity.NodeName) identity.LivenessState {
	return cmp.Or(s.private[name].State, s.publicState(name))
}

func (s *verdictStore) current(name identity.NodeName) verdict {
	if v, ok := s.private[name]; ok {
		return v
	}
	return s.public[name]
}

// issue gossips a verdict on a node, or records it privately if it is
// unconfirmed.
func (s *verdictStore) issue(i issueVerdict, now time.Time) {
	s.onChange()
	v := verdict{State: i.state, Reason: i.reason, Since: now.UnixMilli()}
	if len(v.Reason) > maxReason {
		v.Reason = v.Reason[:maxReason]
	}
	if i.private {
		delete(s.private, i.subject)
		if s.publicState(i.subject) != i.state {
			s.private[i.subject] = v
		}
		return
	}
	delete(s.private, i.subject)
	if s.publicState(i.subject) == i.state {
		return
	}
	s.public[i.subject] = v
	s.deltas.publish(newVerdict(i.subject, s.deltas.ledger.get(verdictKey(i.subject)), v, now), true, now)
}

// put stores another node's verdict, which replaces a private one.
func (s *verdictStore) put(subject identity.NodeName, v verdict) {
	s.public[subject] = v
	delete(s.private, subject)
	s.onChange()
}

// prune drops the gossiped verdicts on nodes that are not in known.
func (s *verdictStore) prune(known map[identity.NodeName]identity.Node) {
	for name := range s.public {
		if _, ok := known[name]; !ok {
			delete(s.public, name)
			s.onChange()
		}
	}
}

// dropUnverifiable drops the verdicts that a replaced machine has signed. Its cluster's
// new nodes would reject them at every state sync, and so could never refute one.
func (s *verdictStore) dropUnverifiable(signers []identity.NodeName, nodes map[identity.NodeName]identity.Node) {
	if len(signers) == 0 {
		return
	}
	for _, d := range s.deltas.ledger.bySigners(signers, func(d *Delta) bool { return d.kind() == kindVerdict }) {
		if d.verify(nodes[d.Signer()].GossipKey) != nil {
			subject, _ := d.subject()
			s.deltas.ledger.drop(d.Key)
			delete(s.public, subject)
			s.onChange()
		}
	}
}

// forget drops the verdicts on a cluster's nodes.
func (s *verdictStore) forget(cluster string) {
	deleteCluster(s.public, cluster)
	deleteCluster(s.private, cluster)
}
