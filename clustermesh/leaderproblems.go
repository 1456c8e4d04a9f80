package clustermesh

import (
	"context"
	"slices"
	"strings"
	"time"

	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// These keep termKey below lb.MaxValue, even if JSON escapes every byte.
const (
	maxLeaderProblems     = 20
	maxLeaderProblemBytes = 500
)

// SetLeaderProblems replaces the problems of ExporterConfig.WhileLeading's work. Every
// agent reports them, since users rarely ask the leader. It never blocks.
func (e *Exporter) SetLeaderProblems(all problem.List) {
	var problems problem.List
	for _, p := range all[:min(len(all), maxLeaderProblems)] {
		if len(p.Detail) > maxLeaderProblemBytes {
			p.Detail = strings.ToValidUTF8(p.Detail[:maxLeaderProblemBytes], "") + "…"
		}
		problems = append(problems, p)
	}

	if more := len(all) - len(problems); more > 0 {
		problems = append(problems,
			problem.New(problem.Import, "and %d more", more).Fix("see the agent's log on node %s", e.Node))
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	e.leaderProblems = problems
}

// LeaderProblems returns what the current leader has passed to SetLeaderProblems.
func (e *Exporter) LeaderProblems() problem.List {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.leaderProblems)
}

// shareProblems keeps this leader's problems in termKey, which all agents watch.
func (e *Exporter) shareProblems(ctx context.Context, stored leadership) {
	for wait.Sleep(ctx, time.Second) {
		l := stored
		l.setProblems(e.LeaderProblems())
		if slices.Equal(l.Problems, stored.Problems) || available(e.Store) != nil {
			continue
		}
		if e.Store.Txn(ctx, []kvstore.Condition{{Key: leaderKey, Revision: l.revision}},
			[]kvstore.Op{{Kind: kvstore.OpPut, Key: termKey, Value: l.encode()}}) == nil {
			stored = l
		}
	}
}

func (l *leadership) setProblems(list problem.List) {
	l.Problems = list.Messages()
	l.Services = nil
	for _, p := range list {
		l.Services = append(l.Services, p.Subject.Name)
	}
}

func (l *leadership) problems() problem.List {
	services := l.Services
	if len(services) != len(l.Problems) {
		services = servicesNamedBy06(l.Problems)
	}

	list := problem.Reported(problem.Import, l.Problems...)
	for i, service := range services {
		if service != "" {
			list[i] = list[i].About(problem.Service, service)
		}
	}
	return list
}
