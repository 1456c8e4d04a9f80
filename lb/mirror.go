package lb

import "slices"

// SyncsSlices reports whether the service is global and enables
// [AnnotationSyncSlices]. That is the default for headless services, because their
// DNS records come from EndpointSlices.
func (s *Service) SyncsSlices() bool {
	says := s.Annotations[AnnotationSyncSlices]
	return s.Global && (says == "true" || (s.Headless && says != "false"))
}

// MirroredClusters returns the remote clusters, sorted by ID, whose shared
// endpoints should be mirrored as local EndpointSlices.
func MirroredClusters(view ServiceView) []string {
	if local := view.local(); local == nil || !local.SyncsSlices() {
		return nil
	}
	return SharingClusters(view)
}

// SharingClusters returns the remote clusters, sorted by ID, that offer their
// backends to the local service and are within its boundary.
func SharingClusters(view ServiceView) []string {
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
		return !slices.ContainsFunc(s.Ports, func(p ServicePort) bool {
			return p.Name == listen.Name && p.Controls == ""
		})
	})
	return b, len(b.Ports) > 0
}
