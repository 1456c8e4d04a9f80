package limitations

import (
	"fmt"

	"causeway/clustermesh/table"
	"causeway/observe/api"
)

// ClientIPPreserved reports the Services whose load balancers send clients' packets
// straight to pods, if a peer's pods can be such clients.
func ClientIPPreserved(peers []table.Peer, services []string) []api.Problem {
	var clusters []string
	for _, peer := range peers {
		if sharesNetwork(&peer) && len(peer.RealIPs.CIDRs) > 0 {
			clusters = append(clusters, peer.Name)
		}
	}
	if clusters == nil || len(services) == 0 {
		return nil
	}

	return []api.Problem{{ID: api.ProblemClientIPPreserved, Message: fmt.Sprintf(
		"the load balancer of Service %s preserves client IPs, so pods of cluster %s cannot connect through it with their "+
			"real IPs, to which replies take the tunnel: let them use a global Service, or turn off client IP preservation",
		some(services), some(clusters))}}
}

// sharesNetwork reports whether a peer's machines reach this cluster's at their own IPs.
func sharesNetwork(p *table.Peer) bool { return !p.Joining && !p.Path.Indirect() }
