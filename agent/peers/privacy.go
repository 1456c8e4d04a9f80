package peers

import "causeway/clustermesh/peering"

// announceScopes tells gossip whether a peer's scope hides namespaces. Entries are
// then sealed with this cluster's private keys for its peers' etcds: all of its
// nodes have those, also without etcd, and no peer does.
func (p *Peers) announceScopes(records []peering.Peer) {
	if p.cfg.SetScoped == nil {
		return
	}
	var secrets []string
	scoped := false
	for _, record := range records { // ordered by name on every node
		if record.State == peering.Left {
			continue
		}
		scoped = scoped || !record.Scope.Export.All()
		if secrets = append(secrets, record.Key); record.Previous != nil {
			secrets = append(secrets, record.Previous.Key)
		}
	}
	p.cfg.SetScoped(scoped, secrets)
}
