// Package limitations finds the limitations that apply to a node: cases in which its
// environment gets around a policy or a scope, and Causeway cannot prevent that.
//
// Each rule needs evidence, and returns nothing on an ordinary cluster. The package must
// not change anything.
package limitations

import (
	"slices"

	"causeway/internal/phrase"
)

// maxNamed limits the objects that a message names.
const maxNamed = 3

// some lists the first few names, sorted.
func some(names []string) string {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	return phrase.Some(names, maxNamed)
}
