package pods

import (
	"context"
	"crypto/sha256"
	"fmt"

	"causeway/identity"
	"causeway/observe/api"
)

// addContainer connects a container of a runtime other than Kubernetes, with the
// labels in the request. It is idempotent for the same container.
func (p *Pods) addContainer(ctx context.Context, ep identity.Endpoint) (identity.Endpoint, error) {
	if p.cfg.Kubernetes != nil || ep.Chained {
		// Otherwise, whoever can set CNI arguments could take any pod's identity.
		return ep, api.Unsupported("container %s: a Kubernetes node connects only pods, whose namespace and labels "+
			"come from the API server", ep.ID())
	}
	p.registry.disconnectGone(ctx) // A predecessor may still have the name.
	for _, old := range p.registry.list() {
		if old.Sandbox == ep.Sandbox {
			return p.sandboxes.addExisting(ctx, old, ep)
		}
	}
	if _, taken := p.registry.get(ep.ID()); taken { // Names are unique only within a runtime.
		ep.Name = fmt.Sprintf("%s-%.4x", ep.Name, sha256.Sum256([]byte(ep.Sandbox)))
	}
	return p.registry.connect(ctx, ep, p.registry.allocateLink)
}

// maxContainerName leaves room for a suffix.
const maxContainerName = 240

func checkContainer(req api.EndpointRequest) error {
	if !containerID().MatchString(req.Network) || len(req.Name) > maxContainerName {
		return api.Invalid("container %q in network %q: want a name of at most %d characters, and a CNI network's name",
			req.Name, req.Network, maxContainerName)
	}
	return checkSandbox(api.EndpointRequest{Sandbox: req.Sandbox})
}
