package preflight

import (
	"slices"

	"causeway/identity"
)

// restrictsPeers is sent as Side.restricts. Without it, 0.6.0 warns that this cluster
// cannot limit its nodes to reading.
const restrictsPeers = true

// hidesUnsupportedNodes reports whether an agent of 0.6.0 describes a cluster that it
// shares with much older ones. It then gives its own version, but withholds this
// capability. A cluster that is not installed yet lists no capability at all.
func hidesUnsupportedNodes(c identity.ClusterInfo) bool {
	return len(c.Capabilities) > 0 && !slices.Contains(c.Capabilities, identity.CapabilityRealIPs)
}
