package render

import (
	"bytes"
	"encoding/json"
	"io"
	"reflect"
	"strconv"

	"go.yaml.in/yaml/v2"
)

// writeYAML writes v with the field names of its JSON. It encodes a list one item at a time,
// because the library needs about a hundred times a document's size in memory.
func writeYAML(w io.Writer, v any) error {
	list := reflect.ValueOf(v)
	if _, custom := v.(json.Marshaler); custom || list.Kind() != reflect.Slice || list.Len() == 0 {
		return writeYAMLPart(w, v)
	}

	for i := range list.Len() {
		if err := writeYAMLPart(w, list.Slice(i, i+1).Interface()); err != nil {
			return err
		}
	}
	return nil
}

func writeYAMLPart(w io.Writer, v any) error {
	encoded, err := json.Marshal(v)
	if err != nil {
		return err
	}

	var tree any
	decoder := json.NewDecoder(bytes.NewReader(encoded))
	decoder.UseNumber()
	if err := decoder.Decode(&tree); err != nil {
		return err
	}

	part, err := yaml.Marshal(withExactNumbers(tree))
	if err != nil {
		return err
	}
	_, err = w.Write(part)
	return err
}

// withExactNumbers converts unsigned integers, of which the library would round the largest.
func withExactNumbers(tree any) any {
	switch node := tree.(type) {
	case json.Number:
		if n, err := strconv.ParseUint(string(node), 10, 64); err == nil {
			return n
		}
	case []any:
		for i, item := range node {
			node[i] = withExactNumbers(item)
		}
	case map[string]any:
		for key, value := range node {
			node[key] = withExactNumbers(value)
		}
	}
	return tree
}
