package rollback

import (
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
)

var openConnections = Loss{
	Feature: "open connections", Effect: "the tables of " + Target + " do not hold them, so they would break",
	Fix: "drain those nodes, or wait until the connections have closed",
}

var realPodIPs = Loss{
	Feature: "real pod IPs", Effect: Target + " would replace them with aliases, which breaks their connections",
	Fix: "in both clusters, run clustermesh peers set-pod-ips PEER alias, and later repeat it with --finish",
}

var formerPeers = Loss{
	Feature: "limits of former peers",
	Effect:  "an introduction or an unused token could connect them again, without their scopes",
	Fix:     "run clustermesh peers forget for those that no longer exist, or pass --force",
}

// CheckNodes adds real pod IPs, former peers, and the connections in grown tables. It
// describes the nodes whose status is unavailable, or returns "". They are no loss,
// because a failed upgrade leaves agents down.
func (all *Losses) CheckNodes(nodes []string, status func(node string) (*api.Status, error)) (unchecked string) {
	resources, failures := make([][]api.ResourceUsage, len(nodes)), make([]error, len(nodes))
	peers, former := make([][]api.Peer, len(nodes)), make([][]string, len(nodes))
	var requests errgroup.Group
	requests.SetLimit(16)
	for i, node := range nodes {
		requests.Go(func() error {
			s, err := status(node)
			if failures[i] = err; err == nil {
				resources[i], peers[i], former[i] = s.Resources, s.Peers, s.FormerPeers
			}
			return err
		})
	}
	err := requests.Wait()
	var failed Losses
	seen := map[string]bool{}
	for i, node := range nodes {
		if failures[i] != nil {
			failed.Add(Loss{}, node)
		}
		for _, p := range peers[i] {
			if len(p.RealCIDRs) > 0 && !seen[p.Name] {
				seen[p.Name] = true
				all.Add(realPodIPs, "peer "+p.Name)
			}
		}
		for _, r := range resources[i] {
			if r.Extended > 0 {
				all.Add(openConnections, fmt.Sprintf("node %s (%d of %d %s)", node, r.Extended, r.Used, r.Name))
			}
		}
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(former...)))) {
		all.Add(formerPeers, "cluster "+name)
	}
	if err != nil {
		return fmt.Sprintf("the open connections of %s (%v)", failed[0].UsedBy(), err)
	}
	return ""
}
