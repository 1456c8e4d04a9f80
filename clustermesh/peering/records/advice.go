package records

import (
	"fmt"
	"time"

	"causeway/identity/pki"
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

func HowToReplace(peer string, pinned pki.Fingerprint) string {
	return fmt.Sprintf("set spec.replaceCA: %s in the Peering %s", pinned, peer)
}

// FormatTime formats a time for display.
func FormatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// MaxNamed limits the nodes or clusters that a message names.
const MaxNamed = 10
