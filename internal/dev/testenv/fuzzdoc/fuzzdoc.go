// Package fuzzdoc fuzzes parsers of YAML and JSON.
//
// Most byte mutations of a document are syntax errors, which never get past the
// decoding library. This package also mutates the structure: it removes,
// repeats and replaces values.
package fuzzdoc

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

const (
	separator = "\n---\n"
	// An edit has two bytes that select a value, and one that selects a change.
	editSize = 3
	maxEdits = 4
)

// Run calls test with mutations of the seeds. A seed is JSON, or one or more
// YAML documents. A failure logs the text that caused it.
func Run(f *testing.F, seeds []string, test func(t *testing.T, text []byte)) {
	for _, seed := range seeds {
		f.Add(seed, []byte{}, "")
	}
	f.Fuzz(func(t *testing.T, text string, edits []byte, word string) {
		text = edited(text, edits, word)
		returned := false
		defer func() {
			if t.Failed() || !returned {
				t.Logf("input: %q", text)
			}
		}()
		test(t, []byte(text))
		returned = true
	})
}

// edited applies edits to the documents in text, and returns them as JSON.
func edited(text string, edits []byte, word string) string {
	if len(edits) < editSize {
		return text
	}
	parts := strings.Split(text, separator)
	documents := make([]any, len(parts))
	for i, part := range parts {
		if json.Unmarshal([]byte(part), &documents[i]) != nil && yaml.Unmarshal([]byte(part), &documents[i]) != nil {
			return text
		}
	}
	for edit := range slices.Chunk(edits[:min(len(edits)/editSize, maxEdits)*editSize], editSize) {
		all := slotsIn(documents)
		all[(int(edit[0])<<8|int(edit[1]))%len(all)].change(int(edit[2]), word)
	}
	for i, document := range documents {
		encoded, _ := json.Marshal(document) // It came from JSON.
		parts[i] = string(encoded)
	}
	return strings.Join(parts, separator)
}

// A slot is a field of an object or an item of a list.
type slot struct {
	value any
	set   func(any)
}

func slotsIn(value any) (all []slot) {
	switch v := value.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			all = append(append(all, slot{v[key], func(to any) { v[key] = to }}), slotsIn(v[key])...)
		}
	case []any:
		for i := range v {
			all = append(append(all, slot{v[i], func(to any) { v[i] = to }}), slotsIn(v[i])...)
		}
	}
	return all
}

// change prefers values of the same type, which a typed decoder accepts.
func (s slot) change(choice int, word string) {
	options := []any{nil, map[string]any{}, []any{}, word, true, 0}
	switch v := s.value.(type) {
	case string:
		options = append(options, "", "*", "-1", v+word, word+v, v+"\r\n", v[:len(v)/2], v[len(v)/2:],
			strings.ToUpper(v), v+strings.Repeat("a", 300))
	case float64:
		options = append(options, -1, v+1, 255, 65535, 65536, 1<<31-1, int64(1<<63-1))
	case bool:
		options = append(options, !v)
	case []any:
		options = append(options, slices.Concat(v, v), v[:len(v)/2], v[len(v)/2:])
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			without := maps.Clone(v)
			delete(without, key)
			options = append(options, without)
		}
	}
	s.set(options[choice%len(options)])
}
