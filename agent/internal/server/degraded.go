package server

import (
	"fmt"
	"slices"

	"causeway/clustermesh/peering/records"
	"causeway/observe/api"
)

// lossThresholdPercent is the packet loss to or from a peer at which it is reported, in
// percent.
const lossThresholdPercent = 2

// addDegraded adds the impairments that do not count as problems.
func addDegraded(s *api.Status) {
	for _, store := range s.Stores {
		if store.Degraded != "" {
			s.AddDegraded(api.ProblemEtcdMember, fmt.Sprintf("etcd of cluster %s: %s", store.Cluster, store.Degraded))
		}
	}
	for i := range s.Peers {
		p := &s.Peers[i]
		if p.State != string(records.Connected) {
			continue // either reported as a problem, or intended
		}
		if p.Out.Loss >= lossThresholdPercent {
			s.AddDegraded(api.ProblemPacketLoss, fmt.Sprintf(
				"%.0f%% packet loss to cluster %s: check the network between the clusters", p.Out.Loss, p.Name))
		}
		if p.In.Loss >= lossThresholdPercent {
			s.AddDegraded(api.ProblemPacketLoss, fmt.Sprintf(
				"%.0f%% packet loss from cluster %s: check the network between the clusters", p.In.Loss, p.Name))
		}
		if p.Out.Narrowed {
			s.AddDegraded(api.ProblemPathMTU, fmt.Sprintf(
				"the MTU to cluster %s is reduced to %d bytes because the path drops larger packets",
				p.Name, p.Out.MTU))
		}
	}
	for _, d := range s.Drained {
		message := fmt.Sprintf("cluster %s has been drained since %s: "+
			"other clusters serve its global Services until you run clustermesh drain --undo --cluster %[1]s",
			d.Cluster, d.Since.Format("2006-01-02 15:04 MST"))
		s.AddCoded(api.Problem{ID: api.ProblemClusterDrained, Message: message, Degraded: true, Since: d.Since})
	}
	var drained []string
	for _, n := range s.Gossip.Nodes {
		if n.Cluster == s.Cluster && n.Draining {
			drained = append(drained, n.Node)
		}
	}
	slices.Sort(drained)
	for _, node := range drained {
		text := fmt.Sprintf("%s is drained: its backends get no new connections until you run clustermesh drain --undo",
			node)
		if node == s.Node {
			text = "this node is drained: its backends get no new connections until you run clustermesh drain --undo"
		}
		s.AddDegraded(api.ProblemDrained, text)
	}
}
