package pods

import (
	"causeway/agent/api"
	"causeway/identity"
)

// forwardAddresses sets a new forwarder's addresses. The caller must hold mu.
func (r *registry) forwardAddresses(ep *identity.Endpoint) error {
	if r.cfg.Node.Chained {
		return api.Unsupported("in chained mode, this node has no addresses of its own for %s", ep.ID())
	}
	return r.pools.next(ep)
}
