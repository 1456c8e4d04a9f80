package peering

import (
	"slices"

	"causeway/identity"
)

// This file has what is sent or read only for clusters of 0.6.0.

// 0.6.0 uses a feature only with a cluster that announces its capability.
const (
	CapabilityPaths      = "indirect-paths" // public addresses and transit nodes
	CapabilityPathChange = "path-change"
	CapabilityMerge      = "merge"
	CapabilityHubs       = "hubs"
)

// restrictsPeers is sent as Side.restricts. Without it, 0.6.0 warns that this cluster
// cannot limit its nodes to reading.
const restrictsPeers = true

// tokenCannotChange begins the conflicts of [unmetLimits]. After a repair, 0.6.0
// recognizes them by this text, and sends them without a code itself.
const tokenCannotChange = "a token cannot change "

// hidesUnsupportedNodes reports whether an agent of 0.6.0 describes a cluster that it
// shares with much older ones. It then gives its own version, but withholds this
// capability. A cluster that is not installed yet lists no capability at all.
func hidesUnsupportedNodes(c identity.ClusterInfo) bool {
	return len(c.Capabilities) > 0 && !slices.Contains(c.Capabilities, identity.CapabilityRealIPs)
}
