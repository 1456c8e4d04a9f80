package unknownfields

import (
	"bytes"
	"encoding/json"
	"reflect"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

// FuzzPrune compares with strict decoding, which must accept what is left. If it
// rejects the original, that must have a finding.
func FuzzPrune(f *testing.F) {
	decodesStrictly := func(spec any) error {
		text, _ := json.Marshal(spec) // It came from JSON.
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		return decoder.Decode(&new(object).Spec)
	}

	fuzzdoc.Run(f, []string{
		`{"name":"a","labels":{"x":"z"},"raw":{"any":1},"rules":[{"size":1},{"auth":{"a":"b"}}]}`,
		`{"rules":[{"size":70000}],"Name":"a"}`,
	}, func(t *testing.T, text []byte) {
		var spec any
		if json.Unmarshal(text, &spec) != nil {
			return
		}
		before := decodesStrictly(spec)
		hasEmptyValues := bytes.Contains(text, []byte("null")) || bytes.Contains(text, []byte(`""`))

		pruned := map[string]any{"spec": spec}
		found := Prune(pruned, reflect.TypeFor[object]())
		if err := decodesStrictly(pruned["spec"]); err != nil {
			t.Errorf("%v is left, which does not decode: %v", pruned, err)
		}
		if before != nil && len(found) == 0 && !hasEmptyValues {
			t.Errorf("nothing is found, although decoding fails: %v", before)
		}
	})
}
