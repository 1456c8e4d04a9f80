package servicerow

import (
	"testing"

	"causeway/lb"
)

func TestInvalidAnnotationsDoNotLiftABoundary(t *testing.T) {
	const key = lb.AnnotationOnlyClusters
	for _, c := range []struct {
		annotations map[string]string
		want        lb.ClusterSelector
	}{
		{map[string]string{key: "eu"}, lb.NoClusters},
		{map[string]string{key: ""}, lb.NoClusters},
		{map[string]string{key: "area=eu", lb.AnnotationAffinity: "typo"}, "area=eu"},
		{map[string]string{"causeway.io/only-cluster": "area=eu"}, lb.NoClusters},
		{map[string]string{"causeway.oi/only-clusters": "area=eu"}, lb.NoClusters},
	} {
		var row lb.Service
		if warnings := annotate(&row, c.annotations, nil); lb.OnlyClusters(row.Annotations) != c.want || len(warnings) != 1 {
			t.Errorf("%v becomes %v, with %v", c.annotations, row.Annotations, warnings)
		}
	}
}
