package gossip

import (
	"fmt"
	"time"

	"causeway/identity"
)

// Timing configures failure detection. With the defaults, a node failure is
// known across the mesh in under 2 s: up to 0.5 s until a member probes the
// node, then Silence, then two or three gossip rounds in each tier.
type Timing struct {
	// Silence is the minimum time that a node must be unresponsive on every
	// path before it is marked suspect. Shorter partitions have no effect.
	Silence time.Duration
	// MissingGrace is how long a node whose datapath responds may be missing from
	// memberlist before its agent is marked down. It allows for lost probes.
	MissingGrace time.Duration
	// Dead is how long a node stays suspect before it is marked dead. Only the
	// reported state changes.
	Dead time.Duration
	// ClusterSilence is the equivalent of Silence for a whole cluster.
	// ClusterStart applies instead if the cluster has never responded. Both are
	// extended according to the RTT.
	ClusterSilence, ClusterStart time.Duration
	// ClusterStale is how long this node's gossip probes may get no response
	// from any member of a peer before it sends a datapath probe. See StaleAfter.
	ClusterStale time.Duration
	// Echoes and OtherEchoes are the numbers of datapath probes that must fail
	// from this node and from the node asked to confirm. With 20 % loss in each
	// direction, one probe fails with probability 0.36. With the defaults, all
	// fail with probability below 0.001, and memberlist's probes must have
	// failed too.
	Echoes, OtherEchoes uint32
	// Urgent, Calm and Slow are the datapath probe intervals for a node that
	// memberlist reports as failed, a node whose agent is down, and a dead
	// node, respectively. A dead node's recovery is detected within Slow.
	Urgent, Calm, Slow time.Duration
	// Fresh is the maximum age of another node's observation.
	Fresh time.Duration
}

// DefaultTiming returns the Timing tuned for ClusterProfile and MeshProfile.
func DefaultTiming() Timing {
	return Timing{
		Silence: 1100 * time.Millisecond, MissingGrace: 1500 * time.Millisecond, Dead: 5 * time.Second,
		ClusterSilence: 1500 * time.Millisecond, ClusterStart: 6 * time.Second, ClusterStale: time.Second,
		Echoes: 4, OtherEchoes: 3,
		Urgent: 80 * time.Millisecond, Calm: 200 * time.Millisecond, Slow: 400 * time.Millisecond,
		Fresh: 500 * time.Millisecond,
	}
}

// StaleAfter returns ClusterStale for a number of peers. With many, memberlist probes
// each of them less often, so the time grows to keep speakers from sending datapath
// probes constantly. It doubles by 8 peers, and triples only in the largest mesh, so that
// a dead cluster is found within 5 s even if no other cluster accuses its members.
func (t Timing) StaleAfter(peers int) time.Duration {
	scaled := t.ClusterStale * time.Duration(peers)
	return max(t.ClusterStale, min(scaled/4, 2*t.ClusterStale), scaled/85)
}

// evidence holds all inputs to a verdict on a node: its memberlist state, local
// and remote echo results, and the current verdict.
type evidence struct {
	// Member is true if the node is in the cluster pool. Otherwise Missing is
	// how long it has been absent, and Announced is true if it left gracefully.
	Member    bool
	Missing   time.Duration
	Announced bool
	Draining  bool
	// Silence is the time since any activity from the node, and Echoes counts
	// the failed datapath probes since then. Answers is true if the datapath
	// responds.
	Silence time.Duration
	Echoes  uint32
	Answers bool
	// Others holds recent observations from other nodes. Available is the
	// number of nodes that could be queried.
	Others    []remoteEvidence
	Available int
	// Now is the current verdict, and For is its age.
	Now identity.LivenessState
	For time.Duration
}

type remoteEvidence struct {
	Answers bool
	Echoes  uint32
}

// decideNode returns the verdict for findings and its reason, or f.Now if nothing
// changes. It is the only place that decides a node's liveness. An agent
// failure is not a node failure: the node stays in service as long as any node
// gets an echo reply from its datapath.
func decideNode(f evidence, t Timing) (identity.LivenessState, string) {
	switch {
	case f.Member:
		return identity.NodeAlive, ""
	case f.Announced && f.Draining:
		return identity.NodeLeft, "drained, and its agent was stopped"
	case f.Answers:
		return decideAgent(f, t)
	case f.Silence < t.Silence || f.Echoes < t.Echoes || !f.confirmed(t):
		return f.Now, ""
	}
	switch f.Now {
	case identity.NodeAlive, identity.NodeAgentDown:
		return identity.NodeSuspect, f.silenceReason()
	case identity.NodeSuspect:
		if f.For >= t.Dead {
			return identity.NodeDead, f.silenceReason()
		}
	}
	return f.Now, ""
}

// decideAgent decides on a node that is not in its pool but whose datapath
// responds.
func decideAgent(f evidence, t Timing) (identity.LivenessState, string) {
	if f.Now == identity.NodeAlive && !f.Announced && f.Missing < t.MissingGrace {
		return f.Now, ""
	}
	if f.Announced {
		return identity.NodeAgentDown, "its agent was shut down cleanly; its datapath responds"
	}
	return identity.NodeAgentDown, "its agent does not respond, but its datapath does"
}

// confirmed reports whether another node also gets no response, and none gets
// one. It is also true if no other node is available.
func (f evidence) confirmed(t Timing) bool {
	agree := 0
	for _, o := range f.Others {
		if o.Answers {
			return false
		}
		if o.Echoes >= t.OtherEchoes {
			agree++
		}
	}
	return agree > 0 || f.Available == 0
}

func (f evidence) silenceReason() string {
	others := "no other node could check"
	if f.Available > 0 {
		others = fmt.Sprintf("%d other nodes got no response either", len(f.Others))
		if len(f.Others) == 1 {
			others = "1 other node got no response either"
		}
	}
	return fmt.Sprintf("no response from its agent or datapath for %.1f s; %s", f.Silence.Seconds(), others)
}

// reachability holds all inputs to a speaker's vote on a cluster.
type reachability struct {
	// Members is the number of the cluster's nodes in the mesh pool. If it is
	// 0, Missing is how long there have been none.
	Members int
	Missing time.Duration
	// Silence is the time since any activity from the cluster's nodes, and
	// Echoes counts the datapath probes since then. Heard is false until the
	// first activity.
	Silence time.Duration
	Echoes  uint32
	Heard   bool
	Now     identity.ReachState
	// RTT is 0 if it is unknown.
	RTT time.Duration
}

// joinRTTs is the number of round trips allowed for joining the mesh pool or setting up a
// tunnel, including some that are lost. A cluster that has never responded gets
// ClusterStart (6 s) plus these, and one without a member in the mesh pool is
// control-plane-down after 3 s plus these.
const joinRTTs = 10

// decideCluster returns a speaker's vote on a cluster. The state of the
// cluster's etcd and API is irrelevant.
func decideCluster(r reachability, t Timing) identity.ReachState {
	// The echoes of the last RTT cannot have been answered yet.
	timeout := t.ClusterSilence + r.RTT
	if !r.Heard {
		timeout = t.ClusterStart + joinRTTs*r.RTT
	}
	switch {
	case r.Silence >= timeout && r.Echoes >= t.Echoes:
		return identity.Unreachable
	case !r.Heard || r.Silence >= t.ClusterSilence:
		return r.Now
	case r.Members > 0 || r.Missing < 2*t.MissingGrace+joinRTTs*r.RTT:
		return identity.Reachable
	}
	return identity.ReachControlPlaneDown
}
