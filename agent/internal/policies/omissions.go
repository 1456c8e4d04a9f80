package policies

import (
	"maps"
	"sync/atomic"

	"causeway/policy"
)

// omissions says, by peer, what its identities may lack. A published map is not changed.
type omissions = atomic.Pointer[map[string]policy.Omissions]

func newOmissions() *omissions {
	var o omissions
	o.Store(&map[string]policy.Omissions{})
	return &o
}

// readOmissions returns what a peer's identities may lack. Without Kubernetes they lack
// nothing. With it, a namespace may arrive after its pods.
func (v view) readOmissions(peer string) policy.Omissions {
	if !v.runsKubernetes(peer) {
		return 0
	}

	all := policy.OmitsRevisions | policy.OmitsNamespace
	if v.omitsUnlistedLabels(peer) {
		all |= policy.OmitsVolatile
	}
	return all
}

// runsKubernetes recognizes the label that an API server gives to every Namespace.
func (v view) runsKubernetes(peer string) bool {
	for d := range withPrefix(v, v.Documents, peer+"/"+policy.KindNamespace+"/") {
		return d.Labels[policy.NameLabel] != ""
	}
	return false
}

// syncOmissions follows the peers whose nodes or namespaces have changed, and marks
// the identities that this affects.
func (e *enforcer) syncOmissions() {
	v := e.cfg.view()
	for peer := range e.changed.clusters {
		if peer == v.cluster {
			continue
		}
		now := v.readOmissions(peer)
		if now == v.omissions[peer] {
			continue
		}

		all := map[string]policy.Omissions{}
		maps.Copy(all, v.omissions)
		all[peer] = now
		v.omissions = all
		e.cfg.omissions.Store(&all)

		e.changed.referred[policy.KindNode] = true // See peerNodes.
		for id := range withPrefix(v, v.Identities, "") {
			if id.Cluster == peer {
				e.changed.identities[id.Number] = true
			}
		}
	}
	clear(e.changed.clusters)
}
