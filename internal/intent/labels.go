package intent

import "causeway/internal/clusterlabels"

// Labels are assigned to a peer. They admit it to Services' boundaries, so they
// end with the connection: the next cluster of that name may be elsewhere.
type Labels struct {
	Connection string                      `json:"connection"`
	Labels     clusterlabels.ClusterLabels `json:"labels,omitempty"`
}

// Of returns the labels of a connection.
func (l Labels) Of(connection string) clusterlabels.ClusterLabels {
	if l.Connection != connection {
		return ""
	}
	return l.Labels
}

// stricterLabels relies on selectors, none of which matches a missing label.
func stricterLabels(a, b Labels) Labels {
	if a != b {
		return Labels{}
	}
	return a
}
