package lb

import (
	"maps"
	"slices"
	"strings"

	"causeway/internal/clusterlabels"
)

// Boundary evaluates a selector for the clients in cluster self.
func (f Fleet) Boundary(self string, s ClusterSelector) Boundary {
	b := Boundary{Selector: s}
	if terms, _ := s.parse(); len(terms) > 0 {
		b.inside = make(map[string]bool, len(f))
		for cluster := range f {
			b.inside[cluster] = !slices.ContainsFunc(terms, func(t selectorTerm) bool {
				return !t.matches(f, self, cluster)
			})
		}
	}
	return b
}

// Fleet holds the labels of the local cluster and of each peer, by name.
type Fleet map[string]clusterlabels.ClusterLabels

// label returns "" if the cluster lacks the label.
func (f Fleet) label(cluster, key string) string {
	if key == clusterlabels.LabelCluster {
		return cluster
	}
	for pair := range strings.SplitSeq(string(f[cluster]), ",") {
		if k, value, _ := strings.Cut(pair, "="); k == key {
			return value
		}
	}
	return ""
}

// withTiers resolves o.Prefer for the clients in cluster self.
func (f Fleet) withTiers(self string, o L7Options) L7Options {
	if len(o.Prefer) == 0 {
		return o
	}

	left := slices.Sorted(maps.Keys(f))
	for _, key := range o.Prefer {
		var tier, rest []string
		for _, cluster := range left {
			if (selectorTerm{key: key}).matches(f, self, cluster) {
				tier = append(tier, cluster)
			} else {
				rest = append(rest, cluster)
			}
		}
		left = rest
		if len(tier) > 0 {
			o.Tiers = append(o.Tiers, tier)
		}
	}
	return o
}
