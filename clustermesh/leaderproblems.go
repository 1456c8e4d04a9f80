package clustermesh

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/internal/wait"
	"causeway/kvstore"
)

// These keep termKey below lb.MaxValue, even if JSON escapes every byte.
const (
	maxLeaderProblems     = 20
	maxLeaderProblemBytes = 500
)

// SetLeaderProblems replaces the problems of ExporterConfig.Meanwhile's work. Every
// agent reports them, since users rarely ask the leader. It never blocks.
func (e *Exporter) SetLeaderProblems(all []string) {
	var problems []string
	for _, p := range all[:min(len(all), maxLeaderProblems)] {
		if len(p) > maxLeaderProblemBytes {
			p = strings.ToValidUTF8(p[:maxLeaderProblemBytes], "") + "…"
		}
		problems = append(problems, p)
	}

	if more := len(all) - len(problems); more > 0 {
		problems = append(problems, fmt.Sprintf("and %d more: see the agent's log on node %s",
			more, e.Node))
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	e.leaderProblems = problems
}

// LeaderProblems returns what the current leader has passed to SetLeaderProblems.
func (e *Exporter) LeaderProblems() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.leaderProblems)
}

// shareProblems keeps this leader's problems in termKey, which all agents watch.
func (e *Exporter) shareProblems(ctx context.Context, stored leadership) {
	for wait.Sleep(ctx, time.Second) {
		l := stored
		l.Problems = e.LeaderProblems()
		if slices.Equal(l.Problems, stored.Problems) || available(e.Store) != nil {
			continue
		}
		if e.Store.Txn(ctx, []kvstore.Condition{{Key: leaderKey, Revision: l.revision}},
			[]kvstore.Op{{Kind: kvstore.OpPut, Key: termKey, Value: l.encode()}}) == nil {
			stored = l
		}
	}
}
