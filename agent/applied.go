package agent

import (
	"net/netip"
	"slices"

	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

// applied implements [peering.Config.Applied].
func (p *peersPart) applied(peer string, left leftovers) (a records.Applied) {
	spoke := false
	if c := p.channels.Get(peer); c != nil && !c.Local {
		record := c.Peer()
		a, spoke = record.Applied(), record.Relays(p.cfg.Transit.Hub) && record.ByTransit()
		a.Pending = p.scopes.Pending(peer, record.Scope)
		if !c.Follower.State().Switching {
			a.RealIPs = &record.RealIPs
		}
	} else if what, err := left.find(peer); err != nil {
		a.Pending = err.Error()
	} else if what != "" && c == nil {
		a.Pending = "it still has the peer's state: " + what
	}
	if s := p.transit.Status(); s.Relay && a.Change == "" && s.Peer(peer).Spoke != spoke {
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

// members implements [peering.NodeConfig.Members].
func (p *peeringPart) members() (m nodepoll.Members) {
	t := p.tables
	self := p.node.NodeName()
	read := t.DB.ReadTxn()
	seen := map[string]bool{self.Node: true}
	for row := range t.Nodes.Prefix(read, t.Nodes.ByKey(self.Cluster+"/")) {
		node := row.Object
		liveness, _, known := t.Liveness.Get(read, t.Liveness.ByKey(node.NodeName().String()))
		seen[node.Name] = true
		switch {
		case node.Name == self.Node:
		case known && (liveness.Object.State == identity.NodeDead || liveness.Object.State == identity.NodeLeft):
			m.Dead = append(m.Dead, node)
		default:
			m.Live = append(m.Live, node)
		}
	}
	unregistered := map[string]netip.AddrPort{}
	for _, pool := range p.gossip.Overview().Pools {
		for _, member := range pool.Members {
			if name := member.Node; name.Cluster == self.Cluster && !seen[name.Node] {
				unregistered[name.Node], _ = netip.ParseAddrPort(member.Address) // an invalid one only fails to dial
				seen[name.Node] = true
			}
		}
	}
	m.Unregistered = p.strays.Update(unregistered, slices.Concat(m.Live, m.Dead))
	return m
}
