package lb

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"causeway/internal/clusterlabels"
)

var testFleet = Fleet{
	"paris": "area=eu,region=fr", "lyon": "area=eu,region=fr", "berlin": "area=eu,region=de",
	"ohio": "area=us,region=oh", "lab": "",
}

func admitted(self string, s ClusterSelector) string {
	b := testFleet.Boundary(self, s)
	all := append(slices.Sorted(maps.Keys(testFleet)), "stranger")
	return strings.Join(slices.DeleteFunc(all, func(c string) bool { return !b.Admits(c) }), " ")
}

func TestSelectors(t *testing.T) {
	for s, want := range map[ClusterSelector]string{
		"area=eu":                           "berlin lyon paris",
		" area == eu , region!=fr ":         "berlin",
		"area!=us":                          "berlin lyon paris",
		"region notin (fr, de)":             "ohio",
		"cluster in (lab,ohio),area in(us)": "ohio",
		"cluster=lab":                       "lab",
		"same(region)":                      "lyon paris",
		"same(rack)":                        "",
	} {
		if got := admitted("paris", s); got != want || s.Check() != nil {
			t.Errorf("%q admits %q, want %q: %v", s, got, want, s.Check())
		}
	}
}

func TestInvalidSelectorsAdmitNothing(t *testing.T) {
	for _, value := range []string{
		"", "eu", "!area", "area=", "area=eu,", ",area=eu", "area=eu area=us", "area notin ()", "area in (eu",
		"area notin (us ca)", "area!=a/b", "same()", "area=eu\n", strings.Repeat("area=eu,", 200) + "area=eu",
	} {
		annotations := map[string]string{AnnotationOnlyClusters: value}
		s := OnlyClusters(annotations)
		if _, err := ParseAnnotations(annotations); err == nil || admitted("paris", s)+admitted("paris", s.And("us)")) != "" {
			t.Errorf("%.40q admits %q: %v", value, admitted("paris", s), err)
		}
	}
}

func TestAPeerCannotLiftABoundary(t *testing.T) {
	eu := map[string]string{AnnotationOnlyClusters: "area=eu"}
	declared := []Service{
		{Cluster: "ohio", ClusterID: 1, Global: true, Shared: true},
		{Cluster: "berlin", ClusterID: 2, Global: true, Shared: true},
		{Cluster: "paris", ClusterID: 3, Global: true, Headless: true, Annotations: eu},
	}
	for self, want := range map[string]ClusterSelector{"paris": "area=eu", "lyon": "area=eu", "ohio": ""} {
		if got := SelectorFor(self, declared); got != want {
			t.Errorf("%s uses %q, want %q", self, got, want)
		}
	}
	view := ServiceView{Self: "paris", Declared: declared, Boundary: testFleet.Boundary("paris", "area=eu")}
	if got := MirroredClusters(view); !slices.Equal(got, []string{"berlin"}) {
		t.Errorf("a headless Service gets the endpoints of %v", got)
	}
	merged := MergeExports(map[string]Export{
		"ohio":  {Since: 1, Annotations: map[string]string{AnnotationOnlyClusters: "area in (eu,us)"}},
		"paris": {Since: 2, Annotations: eu}, "lab": {},
	})
	if got := admitted("lab", OnlyClusters(merged.Annotations)); got != "berlin lyon paris" {
		t.Errorf("with older exports, the import admits %s", got)
	}
}

func TestInvalidClusterLabels(t *testing.T) {
	for _, labels := range []map[string]string{{"cluster": "paris"}, {"a": "1,area=eu"}, {"a": ""}, {"a=b": "c"}} {
		if got, err := clusterlabels.NewClusterLabels(labels); err == nil {
			t.Errorf("%v is accepted as %q", labels, got)
		}
	}
}
