// Package unknownfields finds the parts of a Kubernetes object's spec that decoding
// it into this release's Go type would lose. Another release of the API may have added
// them to restrict access, so the object must not be served as if they were absent.
//
// Whoever decodes an object calls [Prune] and [List.Record] on its JSON form. Whoever
// serves it calls [Of]. The package does no I/O.
package unknownfields

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"causeway/internal/phrase"
)

// A Field is an unknown field, or an unknown value of a known one.
type Field struct {
	// Path is such as spec.listeners[1].filters.
	Path  string `json:"path"`
	Value any    `json:"value"`
	// OnlyValue is set if the field itself is known.
	OnlyValue bool `json:"onlyValue,omitempty"`
}

// List holds the fields of one object.
type List []Field

// annotation carries the list in a decoded object. It is not a valid key, so no API
// server can store it.
const annotation = "unknown fields"

// Record puts the list into the JSON form of an object, for [Of].
func (l List) Record(object map[string]any) {
	metadata, _ := object["metadata"].(map[string]any)
	annotations, _ := metadata["annotations"].(map[string]any)
	delete(annotations, annotation)
	if len(l) == 0 {
		return
	}

	if metadata == nil {
		metadata = map[string]any{}
		object["metadata"] = metadata
	}
	if annotations == nil {
		annotations = map[string]any{}
		metadata["annotations"] = annotations
	}
	text, _ := json.Marshal(l) // The values were decoded from JSON.
	annotations[annotation] = string(text)
}

// Of returns the list that was recorded before an object was decoded.
func Of(o interface{ GetAnnotations() map[string]string }) (l List) {
	text, recorded := o.GetAnnotations()[annotation]
	if recorded && json.Unmarshal([]byte(text), &l) != nil {
		return List{{Path: "spec", OnlyValue: true}}
	}
	return l
}

func (f Field) isIn(path string) bool {
	rest, found := strings.CutPrefix(f.Path, path)
	return found && (rest == "" || rest[0] == '.' || rest[0] == '[')
}

// In returns the fields at or below a path, which is formatted as by fmt.Sprintf.
func (l List) In(format string, args ...any) List {
	if len(l) == 0 {
		return nil
	}

	path := fmt.Sprintf(format, args...)
	return slices.DeleteFunc(slices.Clone(l), func(f Field) bool { return !f.isIn(path) })
}

// Outside returns the fields that are not below any of the paths. It keeps one that is
// at such a path, because that has no parts to which it could be confined.
func (l List) Outside(paths ...string) List {
	return slices.DeleteFunc(slices.Clone(l), func(f Field) bool {
		return slices.ContainsFunc(paths, func(path string) bool { return f.isIn(path) && f.Path != path })
	})
}

// maxNamed limits the fields that a message names.
const maxNamed = 3

// String names the first few fields.
func (l List) String() string {
	var names []string
	for _, f := range l[:min(len(l), maxNamed)] {
		name := fmt.Sprintf("the field %.128s", f.Path)
		if f.OnlyValue {
			value, _ := json.Marshal(f.Value) // It was decoded from JSON.
			name = fmt.Sprintf("the value %.40s of %.128s", value, f.Path)
		}
		names = append(names, name)
	}

	return phrase.SomeOf(names, len(l))
}

// Err says why the fields keep something from being served. It is nil if there are none.
func (l List) Err() error {
	if len(l) == 0 {
		return nil
	}
	return fmt.Errorf("this version of Causeway does not know %s, which may restrict access: "+
		"remove that, or upgrade Causeway", l)
}
