package gossip

import (
	"maps"
	"slices"
	"time"

	"causeway/identity"
)

// factStore holds the latest facts of every node, and publishes this node's.
type factStore struct {
	cfg    *Config
	deltas *replicator
	// onChange is called when this node publishes new facts.
	onChange func()

	// own holds this node's facts, including changes not yet published.
	own      facts
	sequence uint64
	byNode   map[identity.NodeName]facts
	// complete holds each node's latest incarnation with facts.Complete.
	complete map[identity.NodeName]completed
}

type completed struct {
	incarnation uint64
	at          time.Time
}

// publish gossips this node's facts if they have changed.
func (s *factStore) publish(now time.Time) {
	value := encode(&s.own)
	if old := s.deltas.ledger.get(factsKey(s.cfg.Self)); old != nil && string(old.Value) == string(value) {
		return
	}
	s.sequence++
	urgent := urgentFacts(s.byNode[s.cfg.Self], s.own)
	s.byNode[s.cfg.Self] = cloneFacts(s.own)
	s.onChange()
	s.deltas.publish(Delta{
		Key: factsKey(s.cfg.Self), Incarnation: s.cfg.Incarnation, Sequence: s.sequence, Value: value,
	}, urgent, now)
}

// put stores another node's facts, decoded from d.
func (s *factStore) put(d *Delta, f facts, now time.Time) {
	s.byNode[d.Signer()] = f
	if c := s.complete[d.Signer()]; f.Complete && c.incarnation < d.Incarnation {
		s.complete[d.Signer()] = completed{d.Incarnation, now}
	}
}

// prune drops the facts of other nodes that are not in known.
func (s *factStore) prune(known map[identity.NodeName]identity.Node) {
	for name := range s.byNode {
		if _, ok := known[name]; !ok && name != s.cfg.Self {
			delete(s.byNode, name)
			delete(s.complete, name)
		}
	}
}

// forget drops the facts of a cluster's nodes, and the local speakers' reports
// on that cluster.
func (s *factStore) forget(cluster string) {
	deleteCluster(s.byNode, cluster)
	deleteCluster(s.complete, cluster)
	delete(s.own.Votes, cluster)
	delete(s.own.RTTs, cluster)
	delete(s.own.Silent, cluster)
	s.own.Blocked = slices.DeleteFunc(slices.Clone(s.own.Blocked), func(c string) bool { return c == cluster })
	for name, f := range s.byNode {
		if name.Cluster == s.cfg.Self.Cluster {
			delete(f.Votes, cluster)
			delete(f.RTTs, cluster)
			delete(f.Silent, cluster)
		}
	}
}

// urgentFacts reports whether a change of facts affects which backends are in
// service, or the next step of a key rotation.
func urgentFacts(old, now facts) bool {
	return old.Draining != now.Draining || old.Stopping != now.Stopping || old.Speaker != now.Speaker ||
		old.Scoped != now.Scoped ||
		!slices.Equal(old.Keys, now.Keys) || !old.Readiness.Equal(now.Readiness) ||
		!maps.Equal(old.Votes, now.Votes) || !maps.EqualFunc(old.Silent, now.Silent, slices.Equal)
}

func cloneFacts(f facts) facts {
	f.Votes = maps.Clone(f.Votes)
	f.RTTs = maps.Clone(f.RTTs)
	f.Silent = maps.Clone(f.Silent)
	return f
}
