package peers

import (
	"time"

	"causeway/clustermesh/gossip"
	"causeway/identity"
	"causeway/observe/api"
)

// An outage has many symptoms. These functions keep a peer's status from repeating
// them, and from blaming each port that does not respond.

// emptyPool describes a peer that has no node in the mesh pool, without advice.
func emptyPool(cluster string) string {
	return "gossip: no node of " + cluster + " is in the mesh pool"
}

// withoutPortAdvice drops the advice on gossip's port, for which a peer that is
// silent altogether gives no evidence.
func withoutPortAdvice(cluster string, plane api.Plane) string {
	if plane.Code == api.CodeEmptyPool {
		return emptyPool(cluster)
	}
	return plane.Detail
}

// inbound is inboundPath, unless the report is from a node that is cut off from this
// one. Its view says nothing about the rest of its cluster.
func (p *Peers) inbound(c *Channel, last report, out api.Path) api.Path {
	in := p.inboundPath(c, last)
	t := p.cfg.Tables
	row, _, ok := t.Liveness.Get(t.DB.ReadTxn(), t.Liveness.ByKey(in.From))
	if out.OK && ok && !row.Object.ProbeFailed.IsZero() && (in.OK || in.Silent()) {
		return api.Path{Last: -1}
	}
	return in
}

// refuted reports whether this node and at least one speaker still reach a cluster
// that most speakers have lost.
func refuted(reach identity.Reach, o gossip.Overview) bool {
	bySpeaker := false
	for _, reaches := range reach.Votes {
		bySpeaker = bySpeaker || reaches
	}
	for _, n := range o.Nodes {
		if n.Cluster == reach.Cluster && n.Probe == identity.ProbeReachable {
			return bySpeaker
		}
	}
	return false
}

// troubledCacheTTL replaces reportCacheTTL for a report of an outage, which may be
// over.
const troubledCacheTTL = 500 * time.Millisecond

func (r *report) cacheTTL() time.Duration {
	if (r.err == nil && (len(r.remote.Problems) > 0 || r.remote.Loss > 0)) || len(r.portFailures) > 0 {
		return troubledCacheTTL
	}
	return reportCacheTTL
}
