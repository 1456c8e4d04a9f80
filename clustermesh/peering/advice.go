package peering

import (
	"fmt"
	"slices"
	"strings"
)

// "clustermesh disconnect" rejects a peer that has a Peering, so advice depends on
// how the connection is managed.

// DisconnectCommand returns the command that disconnects a peer. declared is
// [Peer.Declared].
func DisconnectCommand(peer string, declared bool) string {
	if declared {
		return "kubectl delete peering " + peer
	}
	return "clustermesh disconnect " + peer
}

// HowToReconnect returns an instruction to replace a connection that has not expired.
func (p *Peer) HowToReconnect() string {
	if p.Declared {
		return fmt.Sprintf("delete the Peering %s and create it again", p.Name())
	}
	return fmt.Sprintf("run clustermesh disconnect %s, and connect again", p.Name())
}

func (k knownPeer) disconnectCommand() string { return DisconnectCommand(k.info.Name, k.declared) }

// meshesDontMerge identifies the conflict of two meshes in any release. It arises if
// a cluster lacks CapabilityMerge.
const meshesDontMerge = "meshes don't merge"

// explainMeshes adds to a conflict of two meshes what the sentence itself cannot
// say, because releases compare its wording.
func explainMeshes(conflicts []string, joiner side, isolated bool) []string {
	if !slices.ContainsFunc(conflicts, func(s string) bool { return strings.Contains(s, meshesDontMerge) }) {
		return conflicts
	}
	if isolated {
		conflicts = append(conflicts, "an isolated link or a Peering is no exception: "+
			"both ends need the same gossip keys, and a cluster has only those of one mesh")
	}
	var declared []string
	for _, k := range joiner.peers {
		if k.declared && k.state != Left {
			declared = append(declared, k.info.Name)
		}
	}
	if len(declared) > 0 {
		conflicts = append(conflicts, fmt.Sprintf("to move %s to the other mesh, delete its Peerings for %s "+
			"and create them again", joiner.info.Name, strings.Join(declared, ", ")))
	}
	return conflicts
}

// forOlderPeering corrects the advice about a declared peer whose release does not
// say which of its connections have Peerings. It would not notice a Peering that is
// created again at once.
func forOlderPeering(message, self string) string {
	message = strings.ReplaceAll(message+";", ": "+DisconnectCommand(self, false)+";",
		": "+DisconnectCommand(self, true)+", and create that Peering again 10 s later;")
	return strings.TrimSuffix(message, ";")
}
