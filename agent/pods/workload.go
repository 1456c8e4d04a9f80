package pods

import "causeway/identity"

// owners is a Kubernetes source that knows the pods' controllers.
type owners interface {
	PodWorkload(namespace, name, uid string) string
}

func (p *Pods) workloadOf(ep identity.Endpoint) string {
	if source, ok := p.cfg.Kubernetes.(owners); ok {
		return source.PodWorkload(ep.Namespace, ep.Name, ep.UID)
	}
	return ""
}

// updateWorkload follows a change of a pod's owner. It also completes the
// endpoints that an earlier release has created.
func (p *Pods) updateWorkload(id string) error {
	old, ok := p.get(id)
	if !ok || old.Sandbox == "" {
		return nil
	}
	workload := p.workloadOf(old)
	p.mu.Lock()
	defer p.mu.Unlock()
	ep, ok := p.byID[id]
	if !ok || ep.Sandbox != old.Sandbox || workload == "" || workload == ep.Workload {
		return nil
	}
	// It is not saved: the source reports every pod again after a restart.
	ep.Workload = workload
	p.byID[id] = ep
	return p.insert(ep)
}
