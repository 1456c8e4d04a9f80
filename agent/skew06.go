package agent

import (
	"causeway/clustermesh/peering"
	"causeway/identity"
)

// This file has what an agent publishes only because 0.6.0 reads it. That release takes a
// missing flag or capability for an agent that lacks the feature.

// withFlagsFor06 sets a node's feature flags. Without them, 0.6.0 would report that the node
// enforces no access controls, boundaries or scopes, would leave it out of gateways and of
// the etcd proxy, and would turn off the features that need all nodes of a cluster.
func withFlagsFor06(n identity.Node) identity.Node {
	n.AcceptsNumbered = true
	n.AliasesIDs = true
	n.Boundaries = true
	n.ChangesPaths = true
	n.ClusterTunnel = n.Chained
	n.EtcdProxy = true
	n.Gateways = true
	n.Scopes = true
	return n
}

// capabilitiesFor06 returns a cluster's features. 0.6.0 rejects a peer that lacks one that it
// requires, and does not use the others with such a peer.
func capabilitiesFor06() []string {
	return []string{
		"ipv4", "ipv6", "vxlan", "wireguard", "wireguard-if-asked", "aliases", "node-vxlan-port", "route-by-address",
		"id-aliases", "cluster-drain", identity.CapabilityRealIPs,
		peering.CapabilityPaths, peering.CapabilityPathChange, peering.CapabilityMerge, peering.CapabilityHubs,
	}
}
