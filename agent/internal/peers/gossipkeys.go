package peers

import (
	"fmt"
	"slices"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
)

func keysOf(o gossip.Overview) (fingerprints []string) {
	for _, key := range o.Keys {
		fingerprints = append(fingerprints, key.Fingerprint)
	}
	return fingerprints
}

// keyMismatch reports that this node or a peer's cannot decrypt the other's gossip.
func keyMismatch(own []string, remote peering.Report) string {
	theirs := remote.GossipKeys
	if len(own) == 0 || len(theirs) == 0 || (slices.Contains(own, theirs[0]) && slices.Contains(theirs, own[0])) {
		return ""
	}
	return fmt.Sprintf("gossip: the gossip keys differ: this node encrypts with %s, and %s with %s; "+
		"the clusters repair this once both have their etcd and CA holder", own[0], remote.Node, theirs[0])
}
