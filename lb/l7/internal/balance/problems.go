package balance

import (
	"slices"

	"causeway/internal/problem"
	"causeway/lb/l7/internal/balance/internal/results"
)

// Problems describes each port that has backends in service but no healthy one.
// The agent itself reports ports whose backends are all quarantined.
func (t *Table) Problems() (problems problem.List) {
	for _, p := range t.Ports() {
		plan := p.plan.Load()
		if len(plan.preferred) == 0 {
			continue
		}
		// An unhealthy endpoint is preferred only if there is no healthy one.
		e := plan.preferred[0]
		h := e.Health()
		if plan.condition == healthy || h.Quarantined || (!h.Unhealthy && !h.Ejected) {
			continue
		}
		why := "is ejected after consecutive failures"
		if h.Unhealthy {
			why = "fails its health check: " + h.Reason
		}
		problems = append(problems, problem.New(problem.L7Proxy,
			"service %s has no healthy backend, so requests go to unhealthy ones: %s %s",
			p.key, e.address, why).
			Advise("see \"clustermesh l7 stats %s\"", p.key.Service).
			About(problem.Service, p.key.Service))
	}
	return problems
}

// Failovers describes each port that has a cluster that fails most requests.
func (t *Table) Failovers() (problems problem.List) {
	for _, p := range t.Ports() {
		// What fails in every cluster is the application's business alone.
		findings, moved := p.findings()
		findings = slices.DeleteFunc(findings, func(f results.FailingCluster) bool {
			return f.State == results.Returning || (f.State == results.Suspected && len(f.AlsoFailing) > 0)
		})
		if len(findings) == 0 {
			continue
		}

		text := p.explain(findings)
		if len(moved) > 0 {
			text += ", so they go to other clusters"
		}
		problems = append(problems,
			problem.New(problem.ClusterFailing, "service %s: %s", p.key, text).
				Advise("see \"clustermesh troubleshoot service/%s\"", p.key.Service).
				About(problem.Service, p.key.Service).
				Degrading())
	}
	return problems
}
