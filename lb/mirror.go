package lb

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
		if s.Cluster != view.Self && s.Shared {
			clusters = append(clusters, s.Cluster)
		}
	}
	return clusters
}
