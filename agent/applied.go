package agent

import (
	"causeway/clustermesh/peering"
	"causeway/identity"
)

// applied implements [peering.Config.Applied].
func (p *peersPart) applied(peer string, left leftovers) (a peering.Applied) {
	spoke := false
	if c := p.store.channels.Get(peer); c != nil && !c.Local {
		record := c.Peer()
		a, spoke = record.Applied(), record.Relays(p.cfg.Transit.Hub) && record.ByTransit()
		a.Pending = p.scopes.keeper.Pending(peer, record.Scope)
	} else if what, err := left.find(peer); err != nil {
		a.Pending = err.Error()
	} else if what != "" && c == nil {
		a.Pending = "it still has the peer's state: " + what
	}
	if s := p.transit.client.Status(); s.Relay && a.Change == "" && s.Peer(peer).Spoke != spoke {
		a.Pending = "its transit process has not applied the hub setting"
	}
	if a.Change != "" {
		t := p.tables
		for row := range t.Liveness.Prefix(t.DB.ReadTxn(), t.Liveness.ByKey(p.cfg.Cluster.Name+"/")) {
			if state := row.Object.State; state == identity.NodeDead || state == identity.NodeLeft {
				a.Dead = append(a.Dead, row.Object.Node)
			}
		}
	}
	return a
}
