package peerings

import (
	"encoding/json"
	"testing"
)

func TestSpecScope(t *testing.T) {
	for text, want := range map[string]string{
		`{}`:                               "export all; import all",
		`{"export":["b","a"],"import":[]}`: "export a, b; import none",
		`{"export":["a","Not a name"]}`:    "export none; import none",
		`{"export":["a"]}`:                 "export a; import a",
		`{"export":["a"],"import":["*"]}`:  "export a; import all",
		`{"export":["*"]}`:                 "export none; import none",
	} {
		var spec, again Spec
		if err := json.Unmarshal([]byte(text), &spec); err != nil {
			t.Fatal(err)
		}
		again.SetScope(spec.Scope())
		if spec.Scope().String() != want || again.Scope() != spec.Scope() {
			t.Errorf("%s has the scope %q, and %q after SetScope, want %q", text, spec.Scope(), again.Scope(), want)
		}
	}
}

func TestImportNarrows(t *testing.T) {
	list := &[]string{"a"}
	if !(&Spec{Export: list}).ImportNarrows() {
		t.Error("an export without an import is not found")
	}
	if (&Spec{}).ImportNarrows() || (&Spec{Export: list, Import: list}).ImportNarrows() {
		t.Error("a spec that keeps its meaning is found")
	}
}
