package gossip

import (
	"fmt"

	"causeway/identity"
)

// NodeView is a node's liveness according to gossip (State and Draining) and
// etcd (Known).
type NodeView struct {
	State    identity.LivenessState
	Draining bool
	// Known is true if the node has an entry in its cluster's etcd.
	Known bool
}

// View holds all inputs to Quarantine.
type View struct {
	// Self is the local node. It never quarantines itself unless it is
	// draining.
	Self  identity.NodeName
	Nodes map[identity.NodeName]NodeView
	// Votes holds the reachability votes cast by live local speakers, by peer.
	Votes map[string][]identity.ReachState
	// Silent counts the local speakers that get no response from a node. It
	// covers only clusters whose agents are all down.
	Silent map[identity.NodeName]int
}

// Quarantine returns the nodes and clusters whose backends must get no new
// connections, each with a one-sentence reason. It is a pure function.
// Quarantine is the only effect of a failure: identities and addresses are
// retained. The datapath is responsible for ensuring, per service, that not all
// backends are excluded.
func Quarantine(v View) (nodes map[identity.NodeName]string, clusters map[string]string) {
	nodes = map[identity.NodeName]string{}
	clusters = map[string]string{}
	for name, n := range v.Nodes {
		switch {
		case !n.Known:
		case n.Draining:
			nodes[name] = "it is drained"
		case name == v.Self:
		case n.State == identity.NodeSuspect, n.State == identity.NodeDead:
			nodes[name] = "it is " + string(n.State)
		default:
			votes := v.Votes[name.Cluster]
			if state, _ := Reach(votes); state == identity.ReachControlPlaneDown && v.Silent[name]*2 > len(votes) {
				nodes[name] = fmt.Sprintf("it does not respond to %d of this cluster's %d speakers, "+
					"and its own cluster has no agent left to report it",
					v.Silent[name], len(votes))
			}
		}
	}
	for cluster, votes := range v.Votes {
		if state, against := Reach(votes); cluster != v.Self.Cluster && state == identity.Unreachable {
			clusters[cluster] = fmt.Sprintf("none of its nodes responds to %d of this cluster's %d speakers",
				against, len(votes))
		}
	}
	return nodes, clusters
}

// Reach combines the speakers' votes on a peer, which is unreachable only if a
// majority votes so. It also returns the number of unreachable votes.
func Reach(votes []identity.ReachState) (state identity.ReachState, against int) {
	state = identity.ReachUnknown
	for _, vote := range votes {
		switch vote {
		case identity.Unreachable:
			against++
		case identity.Reachable:
			state = identity.Reachable
		case identity.ReachControlPlaneDown:
			if state != identity.Reachable {
				state = vote
			}
		}
	}
	if against*2 > len(votes) {
		return identity.Unreachable, against
	}
	return state, against
}
