package server

import (
	"slices"
	"strings"

	"causeway/agent/internal/outages"
	"causeway/clustermesh/gossip"
	"causeway/observe/api"
)

// Metrics of this node's own probes.
var (
	metricUnreachable = describe("unreachable_nodes",
		"Nodes that this node cannot reach although gossip does not report them as failed, by cluster.", "cluster")
	metricWatched = describe("path_watched_nodes", "Nodes that this node probes routinely or finds unreachable.")
	metricProbes  = describe("path_probes_total", "Probes sent to check the paths to other nodes.")
)

// unreachable returns the broken node pairs that this node knows of.
func (s *Server) unreachable(o gossip.Overview) []api.Unreachable {
	if s.Unreachable == nil {
		return nil
	}
	return s.Unreachable(o.Unreachable)
}

// lostByOthers describes the nodes of a peer that other nodes of this cluster cannot
// reach. This node's own checks do not cover those paths.
func (s *Server) lostByOthers(peer string) string {
	pairs := slices.DeleteFunc(s.unreachable(s.Gossip.Overview()), func(u api.Unreachable) bool {
		return u.Cluster != peer || u.From == s.Node.NodeName().String()
	})
	return strings.Join(outages.Problems(pairs).Messages(), "; ")
}

func (e emitter) pathCheck(s *api.Status) {
	for _, c := range s.Gossip.Clusters {
		e.gauge(metricUnreachable, float64(s.OwnUnreachable(c.Cluster).Count), c.Cluster)
	}
	e.gauge(metricWatched, float64(s.PathCheck.Watched))
	e.counter(metricProbes, s.PathCheck.Probes)
}
