package problems

import (
	"slices"

	"causeway/internal/problem"
	"causeway/observe/api"
)

// lossThresholdPercent is the packet loss to or from a peer at which it is reported, in
// percent.
const lossThresholdPercent = 2

// degraded describes what works, but less well than it should.
func degraded(s *api.Status) (problems problem.List) {
	for _, store := range s.Stores {
		if store.Degraded != "" {
			problems = append(problems, etcdMemberProblem(store.Cluster, store.Degraded))
		}
	}

	for i := range s.Peers {
		// Any other state is either reported as a problem, or intended.
		if p := &s.Peers[i]; p.State == api.PeerConnected {
			problems = append(problems, poorPaths(p)...)
		}
	}
	return append(problems, drains(s)...).Degrading()
}

func poorPaths(p *api.Peer) (problems problem.List) {
	loss := func(percent float64, direction string) {
		if percent >= lossThresholdPercent {
			problems = append(problems,
				problem.New(problem.PacketLoss, "%.0f%% packet loss %s cluster %s", percent, direction, p.Name).
					Fix("check the network between the clusters").
					About(problem.Cluster, p.Name))
		}
	}
	loss(p.Out.Loss, "to")
	loss(p.In.Loss, "from")

	if p.Out.Narrowed {
		problems = append(problems, problem.New(problem.PathMTU,
			"the MTU to cluster %s is reduced to %d bytes because the path drops larger packets", p.Name, p.Out.MTU).
			About(problem.Cluster, p.Name))
	}
	return problems
}

// drains describes the drained clusters, and then this cluster's drained nodes.
func drains(s *api.Status) (problems problem.List) {
	for _, d := range s.Drained {
		problems = append(problems, problem.New(problem.ClusterDrained,
			"cluster %s has been drained since %s", d.Cluster, d.Since.Format("2006-01-02 15:04 MST")).
			Fix("other clusters serve its global Services until you run clustermesh drain --undo --cluster %s", d.Cluster).
			About(problem.Cluster, d.Cluster).
			Began(d.Since))
	}

	var nodes []string
	for _, n := range s.Gossip.Nodes {
		if n.Cluster == s.Cluster && n.Draining {
			nodes = append(nodes, n.Node)
		}
	}
	slices.Sort(nodes)

	for _, node := range nodes {
		name := node
		if node == s.Node {
			name = "this node"
		}
		problems = append(problems, problem.New(problem.Drained, "%s is drained", name).
			Fix("its backends get no new connections until you run clustermesh drain --undo").
			About(problem.Node, s.Cluster+"/"+node))
	}
	return problems
}
