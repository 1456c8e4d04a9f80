package peerings

import (
	"encoding/json"
	"testing"
)

func TestSpecScope(t *testing.T) {
	for text, want := range map[string]string{
		`{}`:                               "export all; import all",
		`{"export":["b","a"],"import":[]}`: "export a, b; import none",
		`{"export":["a","Not a name"]}`:    "export none; import all",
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
