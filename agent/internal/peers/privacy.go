package peers

import (
	"causeway/clustermesh/peering/records"
	"causeway/internal/scope"
)

// announceScopes tells gossip the peers' export scopes.
func (p *Peers) announceScopes(stored []records.Peer) {
	if p.cfg.SetScopes == nil {
		return
	}
	exports := map[string]scope.Namespaces{}
	for _, record := range stored {
		if record.State != records.Left {
			exports[record.Name()] = record.Scope.Export
		}
	}
	p.cfg.SetScopes(exports)
}
