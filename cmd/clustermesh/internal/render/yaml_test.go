package render

import (
	"math"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

func TestYAMLIsThatOfKubernetesTools(t *testing.T) {
	type item struct {
		Name   string         `json:"name"`
		Fields map[string]any `json:"fields,omitempty"`
	}
	items := []item{
		{Name: "true"},
		{Name: "two\nlines <b>\n\n", Fields: map[string]any{"large": uint64(math.MaxUint64), "share": 0.25, "low": -3, "10": nil}},
		{Name: strings.Repeat("long text ", 20), Fields: map[string]any{"list": []string{"1", ""}}},
	}

	for _, v := range []any{items, items[1], items[:0], []item(nil), nil} {
		want, err := yaml.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		var got strings.Builder
		if err := Encode(&got, FormatYAML, v, false); err != nil || got.String() != string(want) {
			t.Errorf("got %v and\n%s\nwant\n%s", err, &got, want)
		}
	}
}
