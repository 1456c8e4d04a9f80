package agent

import (
	"testing"

	"causeway/internal/problem"
	"causeway/observe/api"
)

func TestLimitationIsAcknowledgedOutsideChainedMode(t *testing.T) {
	r := new(runner)
	part := limitationsPart{cfg: Config{Acknowledge: []string{problem.NotFIPS}}}
	if err := part.Start(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	r.problems.Register(func() problem.List { return problem.Reported(problem.NotFIPS, "this node is in FIPS mode") })

	var s api.Status
	r.problems.Report(&s)
	if len(s.Degraded) != 0 || len(s.Acknowledged) != 1 {
		t.Errorf("degraded: %q, acknowledged: %+v", s.Degraded, s.Acknowledged)
	}
}
