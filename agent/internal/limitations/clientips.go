package limitations

import (
	"causeway/clustermesh/table"
	"causeway/internal/problem"
)

// ClientIPPreserved reports the Services whose load balancers send clients' packets
// straight to pods, if a peer's pods can be such clients.
func ClientIPPreserved(peers []table.Peer, services []string) problem.List {
	var clusters []string
	for _, peer := range peers {
		if sharesNetwork(&peer) && len(peer.RealIPs.CIDRs) > 0 {
			clusters = append(clusters, peer.Name)
		}
	}
	if clusters == nil || len(services) == 0 {
		return nil
	}

	return problem.List{problem.New(problem.ClientIPPreserved,
		"the load balancer of Service %s preserves client IPs, so pods of cluster %s cannot connect "+
			"through it with their real IPs, to which replies take the tunnel",
		some(services), some(clusters)).
		Fix("let them use a global Service, or turn off client IP preservation")}
}

// sharesNetwork reports whether a peer's machines reach this cluster's at their own IPs.
func sharesNetwork(p *table.Peer) bool { return !p.Joining && !p.Path.Indirect() }
