package agent

import (
	"causeway/identity"
	"causeway/internal/version"
)

// info returns the cluster as configured, with the given ID.
// Claims.Self also has the pod ranges that have been discovered since.
func (c *Config) info(id identity.ClusterID) identity.ClusterInfo {
	info := identity.ClusterInfo{
		Name: c.Cluster.Name, ID: id, PodCIDRs: c.Cluster.PodCIDRs, ServiceCIDRs: c.Cluster.ServiceCIDRs,
		Encryption: c.Encryption.Mode,
		Version:    version.Current(), Capabilities: capabilitiesFor06(), VXLANPort: c.Node.VXLANPort,
	}
	if c.Peering.AliasPodIPs {
		info.Capabilities = append(info.Capabilities, identity.CapabilityPrefersAliases)
	}
	if c.Cluster.RouteByAddress {
		return identity.ByAddressCluster(info)
	}
	return info
}
