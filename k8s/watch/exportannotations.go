package watch

import (
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s/servicerow"
	"causeway/lb"
)

// exportedAnnotations returns an export's annotations, with the boundary and the failover order
// of the ServiceExport itself and of its Service. If one of those is invalid, the boundary admits
// no cluster, and closed says why.
//
// Any other invalid annotation gets its default. An invalid L7 annotation is reported only in
// the clusters that have an L7 route to the import.
func exportedAnnotations(e *v1beta1.ServiceExport, service *corev1.Service) (exported map[string]string, closed error) {
	exported = e.Spec.ExportedAnnotations

	misplaced := lb.AmongLabels(service.Labels, service.Annotations)
	misplaced = append(misplaced, lb.AmongLabels(e.Labels, e.Annotations)...)
	for _, r := range misplaced {
		if r.Closes() && exported[r.Meant] == "" {
			closed = fmt.Errorf("%w; the ServiceImport has no backends until this is fixed", r.Err)
			return lb.WithOnlyClusters(exported, lb.NoClusters), closed
		}
	}

	var only lb.ClusterSelector
	for _, source := range []struct {
		name        string
		annotations map[string]string
	}{{"the Service", service.Annotations}, {"the ServiceExport", e.Annotations}, {"exportedAnnotations", exported}} {
		normalized, _ := lb.NormalizeAnnotations(servicerow.OurAnnotations(source.annotations))
		_, rejected := lb.ValidAnnotations(normalized)
		if i := slices.IndexFunc(rejected, lb.Rejection.Closes); i >= 0 {
			closed = fmt.Errorf("%s: %w; the ServiceImport has no backends until this is fixed", source.name,
				rejected[i].Err)
			return lb.WithOnlyClusters(exported, lb.NoClusters), closed
		}
		only = only.And(lb.OnlyClusters(source.annotations))
	}

	exported = withFailover(exported, e.Annotations)
	exported = withFailover(exported, service.Annotations)
	return lb.WithOnlyClusters(exported, only), nil
}

// withFailover adds the order in from, unless exported chooses among the clusters itself.
func withFailover(exported, from map[string]string) map[string]string {
	choices := []string{lb.AnnotationFailover, lb.AnnotationClusters, lb.AnnotationPrefer, lb.AnnotationAffinity}
	if from[lb.AnnotationFailover] == "" || slices.ContainsFunc(choices, func(key string) bool { return exported[key] != "" }) {
		return exported
	}

	with := map[string]string{lb.AnnotationFailover: from[lb.AnnotationFailover]}
	if strict, set := from[lb.AnnotationFailoverStrict]; set {
		with[lb.AnnotationFailoverStrict] = strict
	}
	maps.Copy(with, exported)
	return with
}
