package balance

import (
	"slices"

	"causeway/lb"
)

// inReserve returns the clusters that get no request, retry or trial, whatever the
// others' requests suffer: those behind the active one in a strict order, and those
// without a weight while one with a weight has a ready backend.
func inReserve(o *lb.L7Options, all []*Endpoint) (clusters []string) {
	if !o.StrictFailover && len(o.Weights) == 0 {
		return nil
	}

	var candidates []lb.Candidate
	for _, e := range all {
		// Nodes can disagree about a health check, so a strict order ignores it.
		t := e.Target()
		ready := !t.Quarantined && (o.StrictFailover || e.unhealthy.Load() == nil)
		lb.CandidateOf(&candidates, t).Count(t, ready, 1)
	}

	decision := lb.Decide(o.Preference(), candidates)
	used := decision.Used()
	if len(used) == 0 {
		return nil
	}
	for _, c := range decision.Clusters {
		if c.Rank > used[0].Rank || (o.StrictFailover && c.Rank < used[0].Rank) {
			clusters = append(clusters, c.Cluster)
		}
	}
	return clusters
}

// forbids reports whether even a session must leave e.
func (p *plan) forbids(e *Endpoint) bool {
	return p.strict && slices.Contains(p.reserve, e.Target().Cluster)
}
