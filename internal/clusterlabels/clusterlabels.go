// Package clusterlabels has the labels by which Services select clusters.
package clusterlabels

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/internal/validate"
)

// Labels that clusters have without configuration.
const (
	// LabelCluster is the cluster's name. It cannot be set.
	LabelCluster = "cluster"
	// LabelRegion defaults to the region of the cluster's nodes.
	LabelRegion = "region"
)

// MaxClusterLabels keeps node entries small, because each repeats the labels.
const MaxClusterLabels = 16

// ClusterLabels holds a cluster's labels as "a=1,b=2", sorted by key. As a
// string, it keeps rows comparable and immutable.
type ClusterLabels string

// NewClusterLabels validates labels.
func NewClusterLabels(labels map[string]string) (ClusterLabels, error) {
	if len(labels) > MaxClusterLabels {
		return "", fmt.Errorf("%d labels; want at most %d", len(labels), MaxClusterLabels)
	}
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		switch {
		case key == LabelCluster:
			return "", fmt.Errorf("the label %s is always the cluster's name: remove it", key)
		case !validate.IsMetadataKey(key) || !validate.LabelName().MatchString(labels[key]):
			return "", fmt.Errorf("%s is not a Kubernetes label with a value, such as area=eu",
				validate.Quote(key+"="+labels[key]))
		}
	}
	return joinLabels(labels), nil
}

func joinLabels(labels map[string]string) ClusterLabels {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		pairs = append(pairs, key+"="+labels[key])
	}
	return ClusterLabels(strings.Join(pairs, ","))
}

// Map returns the labels in a new map.
func (l ClusterLabels) Map() map[string]string {
	labels := map[string]string{}
	for pair := range strings.SplitSeq(string(l), ",") {
		if key, value, _ := strings.Cut(pair, "="); pair != "" {
			labels[key] = value
		}
	}
	return labels
}

// Sanitized returns no labels if any is invalid.
func (l ClusterLabels) Sanitized() ClusterLabels {
	if l != "" {
		l, _ = NewClusterLabels(l.Map())
	}
	return l
}

// Or adds the labels of defaults whose keys l lacks.
func (l ClusterLabels) Or(defaults ClusterLabels) ClusterLabels {
	if l == "" || defaults == "" {
		return l + defaults
	}
	return joinLabels((defaults + "," + l).Map())
}
