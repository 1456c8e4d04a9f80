package agent

import (
	"net/netip"
	"slices"

	"causeway/agent/internal/handover"
	"causeway/agent/internal/peers"
	"causeway/clustermesh/peering/addressplan"
	"causeway/identity"
	"causeway/observe/api"
	"causeway/tunnel/underlay"
)

// networks returns the networks that an alias must not hide: the nodes of all
// clusters, this node's routes, and masquerade.exclude.
func (p *peeringPart) networks() (all []addressplan.Network, err error) {
	routes, err := underlay.ForeignHops()
	if err != nil {
		return nil, err
	}
	var pods []netip.Prefix
	if p.cfg.Cluster.Standby {
		if pods, err = handover.MeshRoutes(p.cilium.hostIndex, p.cfg.Cluster.PodCIDRs); err != nil {
			return nil, err
		}
	}
	for _, route := range routes {
		to := route.To
		all = append(all, addressplan.Network{
			Range: to, Via: route.Via, Use: "node " + p.cfg.Node.Name + " has a route to it", Pods: slices.Contains(pods, to),
			// Under a ClusterMesh with native routing, one route may lead to all clusters' pods.
			Assumed: p.cfg.Cluster.Standby && slices.ContainsFunc(p.cfg.Cluster.PodCIDRs, to.Overlaps),
		})
	}
	attached, err := p.cfg.attachedNetworks()
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Attached = slices.Contains(attached, all[i].Range)
	}
	for _, to := range p.cfg.Masquerade.Exclude {
		// One that is wider than any network, such as 240.0.0.0/4, shows none.
		if to.Bits() >= identity.AliasCIDR.Bits() {
			all = append(all, addressplan.Network{Range: to, Use: "masquerade.exclude names it", Assumed: true})
		}
	}
	if p.cfg.Cluster.RouteByAddress {
		for _, cidr := range identity.ForwarderCIDRs {
			all = append(all, addressplan.Network{Range: cidr, Use: "it is reserved for external backends"})
		}
	}
	for row := range p.tables.Nodes.All(p.tables.DB.ReadTxn()) {
		n := row.Object
		if n.Path.Indirect() {
			continue // its address is a stand-in
		}
		for _, at := range []netip.Addr{n.Address, n.OtherAddress} {
			if at.IsValid() {
				all = append(all, addressplan.Network{
					Range: netip.PrefixFrom(at, at.BitLen()), Use: "node " + n.NodeName().String() + " has it",
				})
			}
		}
	}
	return all, nil
}

// networksToAvoid adds the CIDR from which the host would get no replies.
func (p *peeringPart) networksToAvoid() ([]addressplan.Network, error) {
	all, err := p.networks()
	if err != nil {
		return nil, err
	}

	now, err := interfaces()
	if now.Filtered.IsValid() {
		all = append(all, addressplan.Network{Range: now.Filtered, Use: "Tailscale on node " + p.cfg.Node.Name + " drops it"})
	}
	return all, err
}

func interfaces() (peers.Interfaces, error) {
	subnets, filtered, err := underlay.InterfaceNetworks()
	return peers.Interfaces{Subnets: subnets, Filtered: filtered}, err
}

// reached returns the addresses in some CIDRs that the node has exchanged traffic with.
func (p *peeringPart) reached(within []netip.Prefix) (all []addressplan.Network) {
	if p.cfg.Cluster.Standby {
		return nil // Cilium's ClusterMesh reaches the very pods of the peer.
	}
	for _, a := range p.reachedIPs.Within(within) {
		all = append(all, addressplan.Network{
			Range: netip.PrefixFrom(a, a.BitLen()), Use: "node " + p.cfg.Node.Name + " has had a connection with it", Reached: true,
		})
	}
	return all
}

// aliasUsage returns the use of the alias pool, in IPv4 addresses.
func (p *peeringPart) aliasUsage() []api.ResourceUsage {
	pool := p.cfg.Peering.Aliases
	if len(pool) == 0 {
		pool = addressplan.DefaultPool
	}
	size := func(cidr netip.Prefix) int {
		if !cidr.Addr().Is4() {
			return 0
		}
		return 1 << (32 - cidr.Bits())
	}
	u := api.ResourceUsage{Name: "alias-pool"}
	for _, cidr := range pool {
		u.Capacity += size(cidr)
	}
	for row := range p.tables.Peers.All(p.tables.DB.ReadTxn()) {
		for _, alias := range slices.Concat(row.Object.Aliases, row.Object.RealIPs.Spare) {
			if slices.ContainsFunc(pool, alias.Local.Overlaps) {
				u.Used += size(alias.Local)
			}
		}
	}
	return []api.ResourceUsage{u}
}
