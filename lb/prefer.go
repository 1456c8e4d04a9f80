package lb

import (
	"fmt"
	"slices"

	"causeway/internal/clusterlabels"
	"causeway/internal/validate"
)

// AnnotationPrefer lists cluster labels. Clusters that share the first one's value
// with the client's cluster come first, then those that share the second, and so on.
const AnnotationPrefer = "causeway.io/prefer"

func parsePrefer(o *L7Options, value string) error {
	keys := list(value)
	for i, key := range keys {
		if !validate.IsMetadataKey(key) || slices.Contains(keys[:i], key) || i == clusterlabels.MaxClusterLabels {
			return fmt.Errorf(`the keys of 1 to %d different cluster labels, such as "cluster,region"`, clusterlabels.MaxClusterLabels)
		}
	}
	o.Prefer = keys
	return nil
}
