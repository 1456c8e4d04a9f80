package lb

import "slices"

// This file decides what a [ServiceView] with GlobalOnly takes over from the
// cluster's own load balancer.

// serves reports whether all clients reach a declaration through this node's
// frontends.
func (v ServiceView) serves(s *Service) bool {
	if !v.GlobalOnly || s.Global {
		return true
	}
	restricted := v.hasUse(Restricted) ||
		(v.Access.Guarded && slices.ContainsFunc(s.Ports, func(p ServicePort) bool {
			return v.Access.pending(p.key())
		}))
	proxied := v.asksForL7(s) || v.hasMeshRoutes() || len(v.Proxied) > 0
	return s.Cluster == v.Self && (restricted || proxied || v.excludesSelf())
}

// excludesSelf reports whether the boundary keeps clients from the local backends, which the
// cluster's own load balancer would use.
func (v ServiceView) excludesSelf() bool { return !v.Boundary.Admits(v.Self) }

// asksForL7 reports whether a declaration has AnnotationL7, and no other proxy
// implements it.
func (v ServiceView) asksForL7(s *Service) bool {
	value, asked := s.Annotations[AnnotationL7]
	return asked && value != "disabled" && (s.Global || !v.LeaveLocalL7)
}

func (v ServiceView) hasMeshRoutes() bool { return v.hasUse(MeshParent) }

// hasUse reports whether any port has a role.
func (v ServiceView) hasUse(role Use) bool {
	for _, use := range v.Uses {
		if use&role != 0 {
			return true
		}
	}
	return false
}

// publishes reports whether this node serves a port of the local declaration at
// its node port and external IPs.
func (v ServiceView) publishes(own *Service, p ServicePort) bool {
	return !own.Headless && (!v.GlobalOnly || v.routesEverywhere(p) ||
		(v.GlobalExternal && (own.Global || v.excludesSelf() || (v.serves(own) && own.l7External()))))
}

// InClusterMesh reports whether Cilium's ClusterMesh would also give a local
// declaration's cluster IPs remote backends.
func InClusterMesh(s *Service) bool {
	_, imported := s.DerivedOf()
	return s.Global && !s.Headless && !imported
}
