package policies

import (
	"slices"

	"causeway/datapath"
	"causeway/identity"
	"causeway/policy"
)

// authRules holds the specs whose authentication rules Causeway enforces inside a
// chained cluster. The primary plugin's network proves no identity, so traffic
// that they may apply to takes the tunnel, and the nodes encrypt it.
type authRules []*policy.Spec

func (c primaryCNI) authRules(policies []*policy.Policy) (all authRules) {
	for _, p := range policies {
		if c == noPrimary || c.handles(p) {
			continue
		}
		for i := range p.Specs {
			if slices.ContainsFunc(p.Specs[i].Rules, func(r policy.Rule) bool { return r.Authenticated }) {
				all = append(all, &p.Specs[i])
			}
		}
	}
	return all
}

func (all authRules) roleOf(pod policy.End) (role datapath.AuthRole) {
	for _, spec := range all {
		role.Subject = role.Subject || spec.About(&pod)
		for _, r := range spec.Rules {
			for i := 0; r.Authenticated && !role.Peer && i < len(r.Peers); i++ {
				role.Peer = r.Peers[i].Matches(&pod)
			}
		}
	}
	return role
}

// tunnels reports whether traffic between two pods of this cluster takes the
// tunnel, like pair_is_tunneled in datapath/bpf/lib/auth_roles.h.
func (all authRules) tunnels(a, b *namedEnd) bool {
	if a.Kind != policy.Pod || b.Kind != policy.Pod || a.node == b.node {
		return false
	}
	x := all.roleOf(a.End)
	y := all.roleOf(b.End)
	return (x.Subject && y.Peer) || (x.Peer && y.Subject)
}

// syncAuthentication follows changes of the policies, the nodes and the identities.
func (e *enforcer) syncAuthentication(v view) {
	c := &e.changed
	first := !e.authSynced
	had := len(e.state.auth) > 0
	if !e.cfg.Node.Chained {
		return
	}
	if first || c.catalog || c.pods {
		e.state.auth = e.state.primary.authRules(e.state.policies)
		if e.cfg.EncryptInCluster != nil {
			e.cfg.EncryptInCluster(len(e.state.auth) > 0)
		}
	}
	has := len(e.state.auth) > 0
	whole := first || has != had || (has && (c.catalog || len(c.namespaces) > 0))
	if !has && !whole {
		return
	}
	roles := map[identity.Number]datapath.AuthRole{}
	for n := range c.identities {
		if id, ok := get(v, v.Identities, identity.Identity{Number: n}); ok && id.Cluster == v.cluster {
			roles[n] = e.state.auth.roleOf(v.pod(v.cluster, id.Labels))
		}
	}
	if whole && has {
		for id := range withPrefix(v, v.Identities, "") {
			if id.Cluster == v.cluster {
				roles[id.Number] = e.state.auth.roleOf(v.pod(v.cluster, id.Labels))
			}
		}
	}
	if whole || c.pods {
		for ep := range withPrefix(v, v.Endpoints, "") { // Local pods are known even without etcd.
			roles[ep.Identity] = e.state.auth.roleOf(v.pod(v.cluster, ep.Labels))
		}
	}
	err := e.kernel.maps.PutAuthRoles(roles, whole)
	e.authSynced = err == nil
	if err != nil {
		e.cfg.Log.Error("failed to update the kernel; rules with authentication may drop traffic between nodes",
			"error", err)
	}
}
