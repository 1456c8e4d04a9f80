package balance

import "causeway/lb/l7/internal/balance/internal/results"

// This file sends single calls to another cluster, if the habits take their silence for a
// watch without ever having seen it end. internal/results/inquiry.go decides when.

// probe returns e, or an endpoint of another cluster if the request is to be a probe.
func (p *Port) probe(current *plan, e *Endpoint, q *Query) *Endpoint {
	base := p.Base()
	home := e.cluster.Load()
	if home == nil || !home.WantsProbe(p.table.now) {
		return e
	}
	if q.Request == nil || q.Pinned || len(q.Tried) > 0 || base.Route().Options.OutlierFailures == 0 {
		return e
	}
	if base.habits.IsFamiliar(q.habitKey()) {
		return e
	}

	keys := q.habitKeys()
	call := results.Candidate{
		Keys: keys, Silent: base.habits.SilentKey(keys), Session: q.Only != nil,
	}
	if call.Silent == 0 {
		return e
	}

	var other *Endpoint
	q.probe = home.StartProbe(call, p.table.now(), func(avoid results.Set) *results.Cluster {
		other = p.pickOutside(current, avoid, *q)
		if other == nil || other.condition() > max(drained, e.condition()) || (Path{other, q.Identity}).Silent() {
			return nil
		}
		return other.cluster.Load()
	})
	if q.probe == nil {
		return e
	}
	return other
}

// endProbe gives the inquiry the outcome of the attempt, if that is a probe.
func (a *Attempt) endProbe(o Outcome) {
	probe := a.probe
	port := a.endpoint.port.Base()
	if probe == nil {
		return
	}
	a.probe = nil

	if o != Success {
		probe.Missed(o == Abandoned, port.table.now())
		return
	}

	proof, since := probe.Answered(port.table.now())
	for _, answered := range proof {
		port.habits.Correct(answered.Keys, since)
	}
}
