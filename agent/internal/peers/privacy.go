package peers

import (
	"causeway/clustermesh/peering"
	"causeway/internal/scope"
)

// announceScopes tells gossip the peers' export scopes.
func (p *Peers) announceScopes(stored []peering.Peer) {
	if p.cfg.SetScopes == nil {
		return
	}
	exports := map[string]scope.Namespaces{}
	for _, record := range stored {
		if record.State != peering.Left {
			exports[record.Name()] = record.Scope.Export
		}
	}
	p.cfg.SetScopes(exports)
}
