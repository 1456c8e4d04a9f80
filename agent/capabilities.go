package agent

import (
	"net/netip"
	"slices"

	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/internal/version"
)

// capabilities lists the features of this release that peers may require.
var capabilities = []string{
	"ipv4", capabilityIPv6, "vxlan", capabilityWireGuard, identity.CapabilityAsked, identity.CapabilityAliases,
	identity.CapabilityNodeVXLANPort, identity.CapabilityRouteByAddress, peering.CapabilityPaths,
	identity.CapabilityIDAliases, identity.CapabilityClusterDrain, peering.CapabilityPathChange,
	peering.CapabilityMerge, peering.CapabilityHubs, identity.CapabilityRealIPs,
}

const (
	// capabilityIPv6 indicates that agents carry pods' IPv6 packets, over
	// either family, and translate IPv6 service addresses.
	capabilityIPv6 = "ipv6"
	// capabilityWireGuard indicates that agents have WireGuard keys, and send
	// and receive encrypted packets.
	capabilityWireGuard = "wireguard"
)

// requires returns the capabilities that a peer must have. It lists only those
// that this cluster uses, so that older clusters can connect to similarly
// configured ones.
func (c *Config) requires() []string {
	all := []string{"ipv4", "vxlan"}
	used := slices.Concat(c.Cluster.PodCIDRs, c.Cluster.ServiceCIDRs, []netip.Prefix{
		netip.PrefixFrom(c.Node.Address, c.Node.Address.BitLen()),
	})
	if slices.ContainsFunc(used, func(p netip.Prefix) bool { return p.Addr().Is6() }) {
		all = append(all, capabilityIPv6)
	}
	if c.Encryption.Mode.Covers(false) {
		all = append(all, capabilityWireGuard)
	}
	if c.Cluster.RouteByAddress {
		all = append(all, identity.CapabilityRouteByAddress)
	}
	return all
}

// info returns the cluster as configured. See also nodePart.clusterInfo.
func (c *Config) info() identity.ClusterInfo {
	info := identity.ClusterInfo{
		Name: c.Cluster.Name, ID: c.Cluster.ID, PodCIDRs: c.Cluster.PodCIDRs, ServiceCIDRs: c.Cluster.ServiceCIDRs,
		Encryption: c.Encryption.Mode,
		Version:    version.Current(), Capabilities: capabilities, VXLANPort: c.Node.VXLANPort,
	}
	if c.Peering.AliasPodIPs {
		info.Capabilities = append(slices.Clip(capabilities), identity.CapabilityPrefersAliases)
	}
	if c.Cluster.RouteByAddress {
		return identity.ByAddressCluster(info)
	}
	return info
}
