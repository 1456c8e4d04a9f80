// Package phrase shortens the lists in messages, which can be as long as a
// cluster is large.
package phrase

import (
	"fmt"
	"slices"
	"strings"
)

// Some joins at most limit names and counts the rest, as in "a, b and 3 more".
func Some(names []string, limit int) string {
	return SomeOf(names[:min(len(names), limit)], len(names))
}

// SomeOf is [Some] for a caller that has only the first few of total names.
func SomeOf(names []string, total int) string {
	text := strings.Join(names, ", ")
	if more := total - len(names); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

// Shorten keeps at most limit items, and adds one that counts the rest. That item
// is format with their number in place of its %d. The argument is not modified.
func Shorten(items []string, limit int, format string) []string {
	if len(items) <= limit {
		return items
	}
	return append(slices.Clip(items[:limit]), fmt.Sprintf(format, len(items)-limit))
}
