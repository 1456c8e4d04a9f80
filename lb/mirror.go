package lb

import "slices"

// MirroredClusters returns the remote clusters, sorted by ID, whose shared
// endpoints should be mirrored as local EndpointSlices. The local service must
// be global and enable [AnnotationSyncSlices]. That is the default for headless
// services, because their DNS records come from EndpointSlices.
func MirroredClusters(view ServiceView) []string {
	local := view.local()
	if local == nil || !local.Global {
		return nil
	}
	if says := local.Annotations[AnnotationSyncSlices]; says != "true" && (!local.Headless || says == "false") {
		return nil
	}
	var clusters []string
	for _, s := range byID(view.participants()) {
		if s.Cluster != view.Self && s.Shared && view.Boundary.Admits(s.Cluster) {
			clusters = append(clusters, s.Cluster)
		}
	}
	return clusters
}

// Mirrored returns one of the service's backends without the ports that have an
// access control, and false if none is left. Whatever reads EndpointSlices connects
// to pods unchecked. A headless service keeps all, because DNS needs them.
func (s *Service) Mirrored(b Backend) (Backend, bool) {
	if s.Headless || !s.HasControls() {
		return b, true
	}
	b.Ports = slices.DeleteFunc(slices.Clone(b.Ports), func(listen BackendPort) bool {
		return !slices.ContainsFunc(s.Ports, func(p ServicePort) bool { return p.Name == listen.Name && p.Controls == "" })
	})
	return b, len(b.Ports) > 0
}
