package lb

import (
	"reflect"
	"strings"
	"testing"

	"causeway/internal/l4"
	"causeway/internal/validate"
)

// testExport returns the export of an ordinary Service.
func testExport(change ...func(*Export)) Export {
	e := Export{
		Since: 100, SessionAffinity: 10, Families: []string{"IPv4", "IPv6"}, InternalTrafficPolicy: "Cluster",
		Ports: []ExportPort{{Name: "tcp", Protocol: l4.TCP, Port: 42}, {Name: "udp", Protocol: l4.UDP, Port: 42}},
	}
	for _, f := range change {
		f(&e)
	}
	return e
}

func TestDecodeExport(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*Export)
		err    string
	}{
		"ordinary": {func(*Export) {}, ""},
		"SCTP":     {func(e *Export) { e.Ports[0].Protocol = SCTP }, ""},
		"headless": {func(e *Export) {
			e.Headless = true
			e.Ports = nil
		}, ""},
		"labels":            {func(e *Export) { e.Labels = map[string]string{"example.com/team": "a_b", "x": ""} }, ""},
		"no ports":          {func(e *Export) { e.Ports = nil }, "it has no ports"},
		"protocol":          {func(e *Export) { e.Ports[0].Protocol = "ICMP" }, `protocol "ICMP"`},
		"one name":          {func(e *Export) { e.Ports[1].Name = "tcp" }, "same name or number"},
		"without a name":    {func(e *Export) { e.Ports[1].Name = "" }, "same name or number"},
		"one number":        {func(e *Export) { e.Ports[1].Protocol = l4.TCP }, "same name or number"},
		"affinity":          {func(e *Export) { e.SessionAffinity = 86401 }, "86401 s, at most 86400"},
		"policy":            {func(e *Export) { e.InternalTrafficPolicy = "Near" }, "not Cluster or Local"},
		"distribution":      {func(e *Export) { e.TrafficDistribution = "a\nb" }, "traffic distribution"},
		"families":          {func(e *Export) { e.Families = []string{"IPv4", "IPv4"} }, "one or two IP families"},
		"another family":    {func(e *Export) { e.Families = []string{"IPX"} }, "not all IPv4 or IPv6"},
		"a label's value":   {func(e *Export) { e.Labels = map[string]string{"x": "a b"} }, `exported label "x"`},
		"a label's name":    {func(e *Export) { e.Labels = map[string]string{"x/y/z": ""} }, `exported label "x/y/z"`},
		"an annotation":     {func(e *Export) { e.Annotations = map[string]string{"": ""} }, `exported annotation ""`},
		"large annotations": {func(e *Export) { e.Annotations = map[string]string{"x": strings.Repeat("x", maxExportSize)} }, "at most 16384"},
	} {
		e := testExport(test.change)
		got, err := DecodeExport(EncodeExport(e))
		switch {
		case (err != nil) != (test.err != "") || (err != nil && !strings.Contains(err.Error(), test.err)):
			t.Errorf("%s: %v, want %q", name, err, test.err)
		case err == nil && !reflect.DeepEqual(got, e):
			t.Errorf("%s: %+v became %+v", name, e, got)
		}
	}
}

// FuzzDecodeExport checks that any peer's export merges with the local one into
// a valid import.
func FuzzDecodeExport(f *testing.F) {
	f.Add(EncodeExport(testExport()))
	f.Add(EncodeExport(testExport(func(e *Export) {
		e.Since = 1
		e.Headless = true
		e.Ports = nil
	})))
	f.Add(`{"since":-1,"ports":[{"protocol":"SCTP","port":1}],"labels":{"a":"b"}}`)
	f.Fuzz(func(t *testing.T, text string) {
		e, err := DecodeExport(text)
		if err != nil {
			return
		}
		if again, err := DecodeExport(EncodeExport(e)); err != nil ||
			!reflect.DeepEqual(EncodeExport(again), EncodeExport(e)) {
			t.Fatalf("%+v became %+v, %v", e, again, err)
		}
		merged := MergeExports(map[string]Export{"east": testExport(), "west": e})
		if err := checkExportPorts(merged.Ports); err != nil {
			t.Fatalf("%v: %+v", err, merged)
		}
	})
}

func TestDerivedOf(t *testing.T) {
	name := Name{"web", "hello"}
	s := Service{
		Name:        DerivedName(name),
		Annotations: map[string]string{AnnotationImport: "hello", AnnotationExport: EncodeExport(testExport())},
	}
	if of, ok := s.DerivedOf(); !ok || of != name || s.Name.Namespace != "web" ||
		validate.Name("name", s.Name.Name) != nil {
		t.Errorf("%s is derived of %s, %t", s.Name, of, ok)
	}
	if e, ok := s.Export(); !ok || e.Since != 100 {
		t.Errorf("it exports %+v, %t", e, ok)
	}
	s.Name.Name = "shop"
	if _, ok := s.Export(); ok {
		t.Error("any Service can speak for another one")
	}
}
