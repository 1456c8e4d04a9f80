package lb

import (
	"maps"
	"slices"
	"strconv"
	"strings"
)

// AnnotationOnlyClusters is a [ClusterSelector] for the only clusters whose
// backends a Service may use, even if that leaves none.
const AnnotationOnlyClusters = "causeway.io/only-clusters"

// OnlyClusters returns the selector in a Service's annotations, or "". An empty
// value is invalid, because it usually comes from a template's unset variable.
func OnlyClusters(annotations map[string]string) ClusterSelector {
	value, set := annotations[AnnotationOnlyClusters]
	if set && value == "" {
		return " "
	}
	return ClusterSelector(value[:min(len(value), MaxClusterSelector+1)])
}

// SelectorFor returns the selector that binds the clients in cluster self: that of
// its own declaration, or else those of all peers, so that none can lift another's.
func SelectorFor(self string, declared []Service) (all ClusterSelector) {
	if local := (ServiceView{Declared: declared}).Of(self); local != nil {
		return OnlyClusters(local.Annotations)
	}
	for i := range declared {
		if declared[i].Global {
			all = all.And(OnlyClusters(declared[i].Annotations))
		}
	}
	return all
}

// Boundary is the set of clusters that a selector admits. The zero value admits all.
type Boundary struct {
	Selector ClusterSelector
	inside   map[string]bool
}

// Admits reports whether a cluster is inside the boundary.
func (b Boundary) Admits(cluster string) bool { return b.Selector == "" || b.inside[cluster] }

// ClusterSet holds cluster IDs as "2,7". As a string, it keeps rows comparable.
type ClusterSet string

// Has reports whether an ID is in the set.
func (s ClusterSet) Has(id uint8) bool {
	return strings.Contains(","+string(s)+",", ","+strconv.Itoa(int(id))+",")
}

// Excluded returns the clusters that no view may use, because of its boundary or
// of an import scope.
func Excluded(views ...ServiceView) ClusterSet {
	if len(views) == 0 || (views[0].Boundary.Selector == "" && len(views[0].Unimported) == 0) {
		return ""
	}

	var ids []string
	add := func(cluster string, id uint8) {
		mayUse := func(v ServiceView) bool {
			return v.Boundary.Admits(cluster) && !slices.Contains(v.Unimported, cluster)
		}
		if !slices.ContainsFunc(views, mayUse) {
			ids = append(ids, strconv.Itoa(int(id)))
		}
	}
	add(views[0].Self, views[0].SelfID)
	for cluster, id := range views[0].Peers {
		add(cluster, id)
	}

	slices.Sort(ids)
	return ClusterSet(strings.Join(ids, ","))
}

// exclude sets Excluded in all rows.
func (r *Resolution) exclude(clusters ClusterSet) {
	for i := range r.Frontends {
		r.Frontends[i].Excluded = clusters
	}
	for i := range r.Routes {
		r.Routes[i].Excluded = clusters
	}
	for i := range r.Routed {
		r.Routed[i].Excluded = clusters
	}
}

// WithOnlyClusters returns a copy of annotations with a selector, unless that is empty.
func WithOnlyClusters(annotations map[string]string, s ClusterSelector) map[string]string {
	if s == "" {
		return annotations
	}
	with := make(map[string]string, len(annotations)+1)
	maps.Copy(with, annotations)
	with[AnnotationOnlyClusters] = string(s)
	return with
}
