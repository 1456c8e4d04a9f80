package api

import "time"

// Unreachable lists the nodes of one cluster that a node cannot reach through the
// tunnel, although gossip does not report them as failed.
type Unreachable struct {
	// From is the node whose probes fail, as CLUSTER/NODE.
	From    string `json:"from"`
	Cluster string `json:"cluster"`
	// Count is the number of unreachable nodes, and Total that of the cluster's
	// nodes other than From.
	Count int `json:"count"`
	Total int `json:"total"`
	// Nodes names a few of them. In Members, NodeLiveness.Probe marks all of the
	// queried node's.
	Nodes []string `json:"nodes"`
	// Since is the first failure, by the clock of From.
	Since time.Time `json:"since"`
	// Cause has the evidence and the fix. Only From itself reports it.
	Cause string `json:"cause,omitempty"`
}

// PathCheck describes the work of a node's own probes.
type PathCheck struct {
	// Watched is the number of nodes that get routine probes or are unreachable.
	Watched int `json:"watched"`
	// Probes is the number of probes sent since the agent started.
	Probes uint64 `json:"probes"`
}
