package handover

import (
	"net/netip"
	"slices"

	"causeway/datapath/ciliummaps"
	"causeway/tunnel/underlay"
)

// MeshRoutes returns the node's routes to the pods of ClusterMesh, given the index of
// cilium_host and this cluster's pod CIDRs. With native routing, Cilium need not have
// installed them: they can be static, or come from a BGP daemon.
func MeshRoutes(host int, own []netip.Prefix) ([]netip.Prefix, error) {
	installed, err := underlay.CiliumRoutes(host)
	if err != nil {
		return nil, err
	}
	others, err := underlay.GatewayRoutes()
	if err != nil {
		return nil, err
	}

	// Without this evidence, a peer gets aliases, and "connect" names the route.
	members, _ := ciliummaps.Members(ciliummaps.Dir)
	return append(installed, routesTo(members, others, own)...), nil
}

// routesTo returns the routes that lead to any of the members. One that overlaps this
// cluster's pods is too wide to be meant for a peer's.
func routesTo(members []netip.Addr, routes, own []netip.Prefix) (found []netip.Prefix) {
	slices.SortFunc(members, netip.Addr.Compare)
	for _, route := range routes {
		i, _ := slices.BinarySearchFunc(members, route.Addr(), netip.Addr.Compare)
		if i < len(members) && route.Contains(members[i]) && !slices.ContainsFunc(own, route.Overlaps) {
			found = append(found, route)
		}
	}
	return found
}
