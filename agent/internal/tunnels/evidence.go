package tunnels

import (
	"fmt"
	"time"

	"causeway/identity"
)

// Session returns the time of the last WireGuard handshake with a node, and the
// reason if no port is to blame for lost packets.
func (p *Ports) Session(n identity.Node) (handshake time.Time, obstacle string) {
	row, _, ok := p.Tables.Tunnels.Get(p.Tables.DB.ReadTxn(), p.Tables.Tunnels.ByKey(n.NodeName().String()))
	switch {
	case ok && row.Object.Mode == identity.TunnelClosed:
		return handshake, row.Object.Why
	case !p.Encrypts(n):
		return handshake, ""
	case len(n.TunnelKeys) == 0:
		return handshake, fmt.Sprintf("node %s has not published a key because its agent cannot set up WireGuard: "+
			"run clustermesh encryption status there", n.NodeName())
	}
	s := p.sessionWith(n.NodeName())
	if len(s.problems) > 0 {
		return s.lastHandshake, s.problems[0]
	}
	return s.lastHandshake, s.stall(n.NodeName())
}

// Stall describes a session with a node in which nothing is decrypted, or returns "".
func (p *Ports) Stall(n identity.Node) string {
	return p.sessionWith(n.NodeName()).stall(n.NodeName())
}

func (s session) stall(node identity.NodeName) string {
	if !s.stalled {
		return ""
	}
	return describeStall(node)
}
