package globaldns

import (
	"fmt"

	"causeway/lb"
)

// selectorOf combines the boundaries that one cluster's documents give a name.
func selectorOf(name string, documents []*Document) (s lb.ClusterSelector) {
	for _, d := range documents {
		for _, h := range d.Hosts {
			if h.Name == name {
				s = s.And(h.Only)
			}
		}
	}
	return s
}

// confine rejects the candidates outside the boundaries of a name's Services. That
// may leave none, because a dead cluster inside is no reason to leave them.
func (r *Resolution) confine(v View, byCluster map[string][]*Document) {
	name := r.Record.Name
	boundary := v.Labels.Boundary(v.Self, selectorOf(name, byCluster[v.Self]))
	if boundary.Selector == "" {
		return
	}
	all := r.Record.Candidates
	r.Record.Candidates = nil
	for _, c := range all {
		if selectorOf(name, byCluster[c.Cluster]) == "" {
			r.Unbounded = fmt.Sprintf("it has a boundary in %s but none in %s, which can lead clients anywhere",
				v.Self, c.Cluster)
		}
		if boundary.Admits(c.Cluster) {
			r.Record.Candidates = append(r.Record.Candidates, c)
		} else {
			r.Rejected = append(r.Rejected, Choice{Candidate: &c, State: "outside " + lb.AnnotationOnlyClusters})
		}
	}
}
