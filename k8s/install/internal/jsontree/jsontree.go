// Package jsontree converts values to JSON, and edits JSON objects by the dotted names that Helm uses.
package jsontree

import (
	"bytes"
	"encoding/json"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

// Text encodes a value that is known to be valid.
func Text(value any) string {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err) // The checks of the options reject NaN.
	}
	return string(text)
}

// A Tree is a JSON object whose fields are addressed by dotted names.
type Tree map[string]any

// Parse takes YAML or JSON. Numbers keep their digits.
func Parse(text []byte) (t Tree, err error) {
	if text, err = yaml.YAMLToJSON(text); err != nil {
		return nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	err = decoder.Decode(&t)
	if t == nil {
		t = Tree{}
	}
	return t, err
}

// Get returns nil for a missing field.
func (t Tree) Get(name string) any {
	value, _, _ := unstructured.NestedFieldNoCopy(t, strings.Split(name, ".")...)
	return value
}

// Take removes a field and returns it.
func (t Tree) Take(name string) any {
	value := t.Get(name)
	unstructured.RemoveNestedField(t, strings.Split(name, ".")...)
	return value
}

// Set ignores nil.
func (t Tree) Set(name string, value any) {
	if value == nil {
		return
	}
	first, rest, nested := strings.Cut(name, ".")
	if !nested {
		t[name] = value
		return
	}
	inner, ok := t[first].(map[string]any)
	if !ok {
		inner = map[string]any{}
		t[first] = inner
	}
	Tree(inner).Set(rest, value)
}

// Of returns the JSON form of a struct.
func Of(value any) (Tree, error) { return Parse([]byte(Text(value))) }
