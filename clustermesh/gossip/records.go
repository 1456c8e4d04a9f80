package gossip

import (
	"fmt"
	"time"

	"causeway/identity"
)

// maxUnixTime bounds the times that other nodes send, in seconds. JSON cannot
// encode a year after 9999, so one would fail the whole status.
const maxUnixTime = 1 << 37

// facts is the state that a node publishes about itself. Most nodes' facts stay
// within their cluster, because a mesh has too many nodes.
type facts struct {
	Speaker bool `cbor:"1,keyasint,omitempty"`
	// Draining is true if the node's backends must get no new connections.
	Draining bool `cbor:"2,keyasint,omitempty"`
	// Stopping is true if the agent is shutting down gracefully.
	Stopping bool `cbor:"3,keyasint,omitempty"`
	// Votes holds a speaker's reachability vote for each peer.
	Votes map[string]identity.ReachState `cbor:"4,keyasint,omitempty"`
	// Silent lists the nodes that do not respond to a speaker, in clusters that
	// have no running agent to report failures.
	Silent map[string][]string `cbor:"11,keyasint,omitempty"`
	// RTTs holds a speaker's RTT to each peer, in microseconds.
	RTTs map[string]uint32 `cbor:"5,keyasint,omitempty"`
	// Keys lists the fingerprints of the node's gossip keys, primary key first.
	// A speaker's ClusterKeys lists those held by every live node in its
	// cluster.
	Keys        []string `cbor:"6,keyasint,omitempty"`
	ClusterKeys []string `cbor:"7,keyasint,omitempty"`
	// Blocked lists the clusters whose mesh pool members all fail to respond to
	// a speaker over UDP, although TCP and indirect probes show that they are
	// alive.
	Blocked []string `cbor:"12,keyasint,omitempty"`
	// Unreachable lists the nodes that this node's own probes do not reach.
	Unreachable []UnreachableNodes `cbor:"30,keyasint,omitempty"`
	// Coordinate is a speaker's Vivaldi network coordinate (Dabek et al.,
	// 2004), as computed by serf/coordinate.
	Coordinate *coordinateWire `cbor:"8,keyasint,omitempty"`
	// Shared is true if these facts are gossiped to the whole mesh, because the
	// node is or was a speaker or has been drained.
	Shared bool `cbor:"9,keyasint,omitempty"`
	// Zone is the node's topology zone. It is empty if the node has none.
	Zone string `cbor:"20,keyasint,omitempty"`
	// Readiness says which load balancer addresses the node can serve.
	Readiness *Readiness `cbor:"13,keyasint,omitempty"`
	// Scoped is true if the node's cluster limits its exports to a peer, or has
	// several peers; see privacy.go.
	Scoped bool `cbor:"40,keyasint,omitempty"`
	// HPKE is always announcesHPKE. The number 41 is reserved.
	HPKE bool `cbor:"42,keyasint,omitempty"`
	// HPKEKey is the public key for which peers seal entries for the node's cluster.
	HPKEKey []byte `cbor:"43,keyasint,omitempty"`
	// SealEpoch identifies the node's latest seal secret.
	SealEpoch string `cbor:"44,keyasint,omitempty"`
	// Complete is true once all entries of this incarnation have been
	// published. Older entries are left over from a previous run.
	Complete bool `cbor:"10,keyasint,omitempty"`
}

// coordinateWire is the wire form of a coordinate.Coordinate.
type coordinateWire struct {
	_                         struct{} `cbor:",toarray"`
	Vec                       []float64
	Error, Adjustment, Height float64
}

// verdict is a cluster's decision on the liveness of one of its nodes. A newer
// epoch wins, and within an epoch the more severe state does, which is encoded
// as the sequence. Accusations therefore need no ordering, and only evidence of
// life starts a new epoch.
type verdict struct {
	State  identity.LivenessState `cbor:"1,keyasint"`
	Reason string                 `cbor:"2,keyasint,omitempty"`
	// Since is in Unix milliseconds, by the signer's clock.
	Since int64 `cbor:"3,keyasint"`
}

// maxReason limits a verdict's reason, in bytes.
const maxReason = 300

// severity orders states within an epoch.
var severity = map[identity.LivenessState]uint64{
	identity.NodeAlive: 0, identity.NodeAgentDown: 1, identity.NodeSuspect: 2, identity.NodeDead: 3,
	identity.NodeLeft: 4,
}

func decodeFacts(d *Delta) (f facts, err error) {
	if d.Withdrawn {
		return f, nil
	}
	if err := decode(d.Value, &f); err != nil {
		return f, fmt.Errorf("%s: %w", d.Key, err)
	}
	if len(f.Votes) > 255 || len(f.Silent) > 255 || len(f.RTTs) > 255 || len(f.Blocked) > 255 ||
		len(f.Keys) > maxKeys || len(f.ClusterKeys) > maxKeys || len(f.HPKEKey) > 32 ||
		(f.Readiness != nil && len(f.Readiness.Down) > identity.MaxSubnets) {
		return f, fmt.Errorf("%s: exceeds the limits of a mesh", d.Key)
	}
	for i, u := range f.Unreachable {
		f.Unreachable[i].Since = min(max(u.Since, 0), maxUnixTime)
	}
	return f, nil
}

func decodeVerdict(d *Delta) (v verdict, err error) {
	if err := decode(d.Value, &v); err != nil {
		return v, fmt.Errorf("%s: %w", d.Key, err)
	}
	if s, known := severity[v.State]; !known || s != d.Sequence || d.Withdrawn {
		return v, fmt.Errorf("%s: invalid state %.20q with severity %d", d.Key, v.State, d.Sequence)
	}
	if len(v.Reason) > maxReason {
		return v, fmt.Errorf("%s: reason of %d bytes", d.Key, len(v.Reason))
	}
	v.Since = min(max(v.Since, 0), maxUnixTime*1000)
	return v, nil
}

// newVerdict returns the delta for a verdict. A more severe verdict stays in
// the current epoch. Any other starts a later one, based on the clock so that
// it also supersedes verdicts that were forgotten.
func newVerdict(subject identity.NodeName, old *Delta, v verdict, now time.Time) Delta {
	d := Delta{
		Key: verdictKey(subject), Incarnation: uint64(now.UnixMilli()), Sequence: severity[v.State], Value: encode(v),
	}
	if old != nil {
		if d.Sequence > old.Sequence {
			d.Incarnation = old.Incarnation
		} else {
			d.Incarnation = max(d.Incarnation, old.Incarnation+1)
		}
	}
	return d
}

func verdictKey(n identity.NodeName) string { return kindVerdict + "/" + n.String() }
func factsKey(n identity.NodeName) string   { return kindFacts + "/" + n.String() }
