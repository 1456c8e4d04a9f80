package kube

import (
	"bytes"
	"fmt"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

// ParseDocuments decodes a YAML stream.
func ParseDocuments(documents []byte) (all []Entry, err error) {
	for text := range bytes.SplitSeq(documents, []byte("\n---\n")) {
		object := map[string]any{}
		if err := yaml.Unmarshal(text, &object); err != nil {
			return nil, fmt.Errorf("install: parsing CRDs: %w", err)
		}
		all = append(all, Entry{Unstructured: &unstructured.Unstructured{Object: object}})
	}
	return all, nil
}

// Documents encodes objects as a YAML stream.
func Documents(all []Entry) ([]byte, error) {
	var out bytes.Buffer
	for i, e := range all {
		if i > 0 {
			out.WriteString("---\n")
		}
		text, err := yaml.Marshal(e.Object)
		if err != nil {
			return nil, fmt.Errorf("install: %s: %w", e, err)
		}
		out.Write(text)
	}
	return out.Bytes(), nil
}
