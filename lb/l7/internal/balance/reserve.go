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

// Forbidden reports whether a strict order selects another cluster than e's.
func (e *Endpoint) Forbidden() bool { return e.port.plan.Load().forbids(e) }

// OrderUpTo returns the clusters of a strict order up to the selected one. It returns
// nil unless the port and its variants send all new requests to that cluster.
func (p *Port) OrderUpTo(selected string) []string {
	p.mu.Lock() // The variants follow under this lock.
	defer p.mu.Unlock()

	plan := p.plan.Load()
	if !plan.strict || len(plan.preferred) == 0 || plan.preferred[0].Target().Cluster != selected {
		return nil
	}
	order := plan.inputs.route.Options.Failover
	if i := slices.Index(order, selected); i >= 0 {
		return order[:i+1]
	}
	return nil
}
