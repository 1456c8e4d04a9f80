package server

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/agent/internal/outages"
	"causeway/clustermesh/gossip"
	"causeway/identity"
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

// addUnreachable reports the broken node pairs. They come first, because they are
// the cause of other problems.
func (s *Server) addUnreachable(out *api.Status, o gossip.Overview) {
	out.Unreachable = s.unreachable(o)
	out.AddCoded(outages.Problems(out.Unreachable)...)
	if s.Node.Chained && !s.Node.EncryptsPods {
		out.AddProblems(api.ProblemUnreachable, silentNeighbors(s.Node.NodeName(), o.Nodes)...)
	}
	if s.PathCheck != nil {
		out.PathCheck = s.PathCheck()
	}
}

// minSilence outlasts a node's start, and gossip's verdict on one that has failed.
const minSilence = 10 * time.Second

// silentNeighbors describes the live nodes of this cluster that do not respond to
// this node. Path checks skip them in chained mode.
func silentNeighbors(self identity.NodeName, nodes []gossip.NodeOverview) []string {
	var silent []string
	for _, n := range nodes {
		if n.State == identity.NodeAlive && n.Silent >= minSilence {
			silent = append(silent, n.NodeName().String())
		}
	}
	if len(silent) == 0 {
		return nil
	}
	names := strings.Join(silent[:min(len(silent), 3)], ", ")
	if len(silent) > 3 {
		names += fmt.Sprintf(" and %d more nodes", len(silent)-3)
	}
	return []string{fmt.Sprintf("%s gets no reply from %s, which other nodes reach; the backends there stay in "+
		"service, since the primary CNI plugin carries that traffic: check the network between the nodes", self, names)}
}

// lostByOthers describes the nodes of a peer that other nodes of this cluster cannot
// reach. This node's own checks do not cover those paths.
func (s *Server) lostByOthers(peer string) string {
	pairs := slices.DeleteFunc(s.unreachable(s.Gossip.Overview()), func(u api.Unreachable) bool {
		return u.Cluster != peer || u.From == s.Node.NodeName().String()
	})
	return strings.Join(outages.Describe(pairs), "; ")
}

// ownUnreachable returns the number of a cluster's nodes that the reporting node
// cannot reach.
func ownUnreachable(s *api.Status, cluster string) int {
	i := slices.IndexFunc(s.Unreachable, func(u api.Unreachable) bool {
		return u.Cluster == cluster && u.From == s.Cluster+"/"+s.Node
	})
	if i < 0 {
		return 0
	}
	return s.Unreachable[i].Count
}

// briefly shortens a peer's problem if the broken pairs already give its cause.
func briefly(s *api.Status, peer api.Peer, why string) string {
	if why == peer.Out.Problem && peer.Out.Silent() && ownUnreachable(s, peer.Name) > 0 {
		return "its nodes do not respond through the tunnel"
	}
	return why
}

func (e emitter) pathCheck(s *api.Status) {
	for _, c := range s.Gossip.Clusters {
		e.gauge(metricUnreachable, float64(ownUnreachable(s, c.Cluster)), c.Cluster)
	}
	e.gauge(metricWatched, float64(s.PathCheck.Watched))
	e.counter(metricProbes, s.PathCheck.Probes)
}
