package skew06

import (
	"fmt"
	"net/netip"
	"slices"

	"causeway/lb"
	"causeway/observe/api"
)

// clusterIPClosures names the peers' cluster IPs that services.Guard will reject.
func clusterIPClosures(mesh MeshState) (lines []string) {
	if mesh.Status == nil {
		return nil
	}
	self := mesh.Status.Cluster

	// The API of 0.6.0 has no Service CIDRs, but its agent has a blackhole for each.
	var cidrs []netip.Prefix
	for _, a := range mesh.Addresses {
		if cidr, err := netip.ParsePrefix(a.Prefix); err == nil && a.Blackhole {
			cidrs = append(cidrs, cidr)
		}
	}
	subnets := nodeSubnets(mesh.Nodes, self)

	for _, s := range mesh.Services {
		for _, f := range peerClusterIPs(s, self) {
			contains := func(p netip.Prefix) bool { return p.Contains(f.Address) }
			what := fmt.Sprintf("%s, the cluster IP of %s in %s, will no longer be served", f.Address, s.Name, f.Cluster)
			const step = "use the Service's name, or declare it here with the same clusterIP"

			if !slices.ContainsFunc(cidrs, contains) {
				lines = append(lines, what+", because it is outside that cluster's Service CIDR; "+step)
			} else if i := slices.IndexFunc(subnets, contains); i >= 0 {
				lines = append(lines, fmt.Sprintf("%s on the nodes in %s; %s", what, subnets[i], step))
			}
		}
	}
	return lines
}

// nodeSubnets returns the subnets of a cluster's nodes, each once.
func nodeSubnets(nodes []api.Node, cluster string) (all []netip.Prefix) {
	for _, n := range nodes {
		if n.Cluster == cluster {
			all = append(all, n.Subnets...)
		}
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	return slices.Compact(all)
}

// peerClusterIPs returns one frontend for each IP that only peers give a Service.
func peerClusterIPs(s api.Service, self string) (all []lb.Frontend) {
	var seen []netip.Addr
	for _, declared := range s.Declared {
		if declared.Cluster == self {
			seen = append(seen, declared.ClusterIPs...)
		}
	}

	for _, f := range s.Frontends {
		// In chained mode, an L7 Service also has a frontend at each IP's shadow address.
		declares := func(d lb.Service) bool { return slices.Contains(d.ClusterIPs, f.Address) }
		if f.Cluster != self && slices.ContainsFunc(s.Declared, declares) && !slices.Contains(seen, f.Address) {
			seen = append(seen, f.Address)
			all = append(all, f.Frontend)
		}
	}
	return all
}
