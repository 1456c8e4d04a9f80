package lb

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/internal/annotations"
)

// NormalizeAnnotations prepares annotations written for Cilium for
// [ParseAnnotations]. It returns a copy in which Cilium's legacy names are
// replaced by the current ones and unimplemented annotations are removed, with
// a warning for each removal. Store the copy: ParseAnnotations rejects both kinds.
func NormalizeAnnotations(
	given map[string]string,
) (normalized map[string]string, warnings []string) {
	normalized = maps.Clone(given)
	for _, key := range slices.Sorted(maps.Keys(given)) {
		var instead string
		switch a, known := annotations.Lookup(key); {
		case known && a.Replacement != "":
			delete(normalized, key)
			// As in Cilium, the current name takes precedence.
			if _, both := given[a.Replacement]; !both {
				normalized[a.Replacement] = given[key]
			}
		case known && a.Use == annotations.Unimplemented:
			instead = a.Meaning
		}
		if strings.HasPrefix(key, "lbipam.cilium.io/") || strings.HasPrefix(key, "io.cilium/lb-ipam-") {
			instead = "the address pool does not share addresses between Services"
		}

		if instead != "" {
			delete(normalized, key)
			warnings = append(warnings,
				fmt.Sprintf("annotation %s is not implemented by Causeway: %s; the other annotations still apply",
					key, instead))
		}
	}
	return normalized, warnings
}
