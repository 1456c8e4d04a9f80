package manifest

import (
	"encoding/json"
	"fmt"
)

// SplitManifest returns the objects of a YAML or JSON file as JSON, with the
// items of a List in its place.
func SplitManifest(data []byte) (objects []json.RawMessage, err error) {
	documents, err := split(data)
	if err != nil {
		return nil, err
	}
	for i, document := range documents {
		var l list
		if json.Unmarshal(document, &l.TypeMeta) != nil || l.Kind != "List" {
			l.Items = []json.RawMessage{document}
		} else if err := strict(document, &l); err != nil {
			return nil, fmt.Errorf("document %d: %w", i+1, err)
		}
		objects = append(objects, l.Items...)
	}
	return objects, nil
}
