package pods

import "causeway/identity"

// workloadSource is a Kubernetes source that knows the pods' controllers.
type workloadSource interface {
	PodWorkload(namespace, name, uid string) string
}

func workloadOf(k kubernetes, ep identity.Endpoint) string {
	if source, ok := k.(workloadSource); ok {
		return source.PodWorkload(ep.Namespace, ep.Name, ep.UID)
	}
	return ""
}

// updateWorkload follows a change of a pod's owner.
func (r *relabeler) updateWorkload(id string) error {
	old, ok := r.registry.get(id)
	if !ok || old.Sandbox == "" {
		return nil
	}
	return r.registry.setWorkload(old, workloadOf(r.kubernetes, old))
}

// setWorkload sets the workload of an endpoint, unless its sandbox was replaced.
func (r *registry) setWorkload(old identity.Endpoint, workload string) error {
	id := old.ID()
	r.mu.Lock()
	defer r.mu.Unlock()
	ep, ok := r.byID[id]
	if !ok || ep.Sandbox != old.Sandbox || workload == "" || workload == ep.Workload {
		return nil
	}
	// It is not saved: the source reports every pod again after a restart.
	ep.Workload = workload
	r.byID[id] = ep
	return r.insertRow(ep)
}
