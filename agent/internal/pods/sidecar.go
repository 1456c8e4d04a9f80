package pods

import "causeway/identity"

// sidecarSource is a Kubernetes source that knows which pods have a proxy.
type sidecarSource interface {
	PodHasSidecar(namespace, name, uid string) (has, known bool)
}

// hasSidecar returns the current value of ep.Sidecar.
func hasSidecar(k kubernetes, ep identity.Endpoint) bool {
	if source, ok := k.(sidecarSource); ok {
		if has, known := source.PodHasSidecar(ep.Namespace, ep.Name, ep.UID); known {
			return has
		}
	}
	return ep.Sidecar
}

// updateSidecar follows a running pod's annotations.
func (r *relabeler) updateSidecar(id string) error {
	old, ok := r.registry.get(id)
	if !ok || old.Sandbox == "" {
		return nil
	}
	return r.registry.setSidecar(old, hasSidecar(r.kubernetes, old))
}

// setSidecar changes an endpoint, unless its sandbox was replaced.
func (r *registry) setSidecar(old identity.Endpoint, has bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	ep, ok := r.byID[old.ID()]
	if !ok || ep.Sandbox != old.Sandbox || ep.Sidecar == has {
		return nil
	}
	ep.Sidecar = has
	return r.put(ep)
}
