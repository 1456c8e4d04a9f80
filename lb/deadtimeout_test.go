package lb

import (
	"testing"
	"time"
)

func TestDeadTimeout(t *testing.T) {
	name := Name{Namespace: "shop", Name: "db"}
	set := func(value string) map[string]string { return map[string]string{AnnotationDeadTimeout: value} }
	declared := func(cluster string, id uint8, annotations map[string]string) Service {
		return Service{Cluster: cluster, ClusterID: id, Name: name, Global: true, Annotations: annotations}
	}
	exported := declared("west", 2, map[string]string{
		AnnotationImport: name.Name, AnnotationExport: EncodeExport(Export{Headless: true, Annotations: set("45s")}),
	})
	imported := declared("east", 1, map[string]string{AnnotationImport: name.Name})
	exported.Name, imported.Name = DerivedName(name), DerivedName(name)
	for field, c := range map[string]struct {
		declared []Service
		want     time.Duration
	}{
		"unset":                       {[]Service{declared("east", 1, nil)}, 10 * time.Second},
		"disabled":                    {[]Service{declared("east", 1, set("0s"))}, 0},
		"invalid":                     {[]Service{declared("east", 1, set("soon"))}, 10 * time.Second},
		"the client's cluster first":  {[]Service{declared("west", 2, set("1m")), declared("east", 1, set("3s"))}, 3 * time.Second},
		"declared only by a peer":     {[]Service{declared("west", 2, set("1m"))}, time.Minute},
		"exported by a ServiceExport": {[]Service{imported, exported}, 45 * time.Second},
	} {
		if got := (ServiceView{Self: "east", SelfID: 1, Declared: c.declared}).DeadTimeout(); got != c.want {
			t.Errorf("%s: the timeout is %s, want %s", field, got, c.want)
		}
	}
	for _, value := range []string{"10", "500ms", "2h", "-1s", "never"} {
		if _, err := ParseAnnotations(set(value)); err == nil {
			t.Errorf("the value %q was accepted", value)
		}
	}
}
