package server

import "causeway/observe/api"

// Metrics of this node's own probes.
var (
	metricUnreachable = describe("unreachable_nodes",
		"Nodes that this node cannot reach although gossip does not report them as failed, by cluster.", "node_cluster")
	metricWatched = describe("path_watched_nodes", "Nodes that this node probes routinely or finds unreachable.")
	metricProbes  = describe("path_probes_total", "Probes sent to check the paths to other nodes.")
)

func (e emitter) pathCheck(s *api.Status) {
	for _, c := range s.Gossip.Clusters {
		e.gauge(metricUnreachable, float64(s.OwnUnreachable(c.Cluster).Count), c.Cluster)
	}
	e.gauge(metricWatched, float64(s.PathCheck.Watched))
	e.counter(metricProbes, s.PathCheck.Probes)
}
