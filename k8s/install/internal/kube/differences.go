package kube

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/internal/phrase"
)

// maxShownDifferences is the maximum number of changed fields shown per object.
const maxShownDifferences = 4

// Differences describes an object's changed fields for the user.
func Differences(before, after *unstructured.Unstructured) string {
	all := fieldDifferences("", Stripped(before), Stripped(after))
	return strings.Join(phrase.Shorten(all, maxShownDifferences, "and %d more"), ", ")
}

func fieldDifferences(path string, before, after any) (all []string) {
	if reflect.DeepEqual(before, after) {
		return nil
	}
	switch b := before.(type) {
	case map[string]any:
		a, ok := after.(map[string]any)
		if !ok {
			break
		}
		fields := maps.Clone(b)
		maps.Copy(fields, a)
		for _, field := range slices.Sorted(maps.Keys(fields)) {
			all = append(all, fieldDifferences(strings.TrimPrefix(path+"."+field, "."), b[field], a[field])...)
		}
		return all
	case []any:
		a, ok := after.([]any)
		if !ok || len(a) != len(b) {
			break
		}
		for i := range b {
			all = append(all, fieldDifferences(fmt.Sprintf("%s[%d]", path, i), b[i], a[i])...)
		}
		return all
	case string: // compare files line by line
		if a, ok := after.(string); ok {
			was := strings.Split(b, "\n")
			is := strings.Split(a, "\n")
			return []string{path + ": " + linesNotIn(was, is) + " → " + linesNotIn(is, was)}
		}
	}
	return []string{path + ": " + abbreviate(before) + " → " + abbreviate(after)}
}

// linesNotIn returns the lines that others lack.
func linesNotIn(lines, others []string) string {
	only := slices.DeleteFunc(slices.Clone(lines), func(line string) bool { return slices.Contains(others, line) })
	return abbreviate(strings.Join(only, "; "))
}

// abbreviate formats a value, truncated to fit on a line.
func abbreviate(value any) string {
	if value == nil || value == "" {
		return "none"
	}
	const most = 80
	text := []rune(strings.TrimSpace(fmt.Sprint(value)))
	if len(text) > most {
		text = append(text[:most], '…')
	}
	return string(text)
}

// Stripped returns a copy of u without the fields that the API server and
// controllers write.
func Stripped(u *unstructured.Unstructured) map[string]any {
	u = u.DeepCopy()
	u.SetManagedFields(nil)
	u.SetResourceVersion("")
	u.SetGeneration(0)
	delete(u.Object, "status")
	return u.Object
}
