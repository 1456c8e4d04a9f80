package lb

import (
	"fmt"
	"testing"
)

func TestPreferMakesTiers(t *testing.T) {
	options, err := ParseAnnotations(map[string]string{AnnotationL7: "enabled", AnnotationPrefer: "cluster, region,area"})
	for self, want := range map[string]string{
		"paris": "[[paris] [lyon] [berlin]]", "berlin": "[[berlin] [lyon paris]]", "lab": "[[lab]]",
	} {
		if got := fmt.Sprint(testFleet.withTiers(self, options.Route).Tiers); got != want {
			t.Errorf("%s has %s, want %s: %v", self, got, want, err)
		}
	}
	for _, invalid := range []map[string]string{
		{AnnotationPrefer: ""}, {AnnotationPrefer: "area=eu"}, {AnnotationPrefer: "area,area"},
		{AnnotationPrefer: "area", AnnotationAffinity: "local"}, {AnnotationPrefer: "area", AnnotationFailover: "lab"},
		{AnnotationPrefer: "area", AnnotationClusters: "lab=1"},
	} {
		if _, err := ParseAnnotations(invalid); err == nil {
			t.Errorf("%v is accepted", invalid)
		}
	}
}
