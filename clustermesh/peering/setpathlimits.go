package peering

import (
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

// Time limits of a change.
const (
	// prepareTimeout covers the start of the transit processes and the checks of
	// the new path's control plane. prepareLease adds time to begin the trial.
	prepareTimeout = 45 * time.Second
	prepareLease   = time.Minute
	// maxChangeRTT bounds the RTT that a peer may claim.
	maxChangeRTT = 2 * time.Second
)

// trialTimeout limits the checks with traffic on the new path. If that path is broken, traffic
// stalls for this long, so it is below lb.DefaultDeadTimeout. Any change of path also costs a
// WireGuard handshake, and a change of transport may lose the packets in flight.
func trialTimeout(rtt time.Duration) time.Duration {
	return 6*time.Second + 6*min(max(rtt, 0), maxChangeRTT)
}

// trialLease is when agents end a trial themselves. It leaves time for the commit.
func trialLease(rtt time.Duration) time.Duration {
	return trialTimeout(rtt) + 2*time.Second + min(max(rtt, 0), maxChangeRTT)
}

// movesNodes reports whether each cluster knows the other's nodes by different
// addresses after a change: by stand-ins instead of node IPs, or the reverse. Clusters
// that alias all addresses use the same ones on every path.
func movesNodes(own, peer identity.ClusterInfo, from, to records.PathChoice) bool {
	return from.Path().Indirect() != to.Path().Indirect() && !own.AliasesAll(peer)
}

// nodesMove explains movesNodes.
const nodesMove = "the clusters know each other's nodes by node IP on the direct path and by stand-in on the " +
	"others, so open connections between a node's own address and the other cluster's pods end"
