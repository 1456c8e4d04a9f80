package problems

import (
	"slices"
	"testing"

	"causeway/internal/problem"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/observe/api"
)

func TestChecksRunForEachStatus(t *testing.T) {
	var found problem.List
	table := new(Table)
	table.Register(func() problem.List { return found })

	for _, now := range []problem.List{nil, {problem.New(problem.Listen, "the port is taken")}, nil} {
		found = now
		var s api.Status
		table.Report(&s)
		if !slices.Equal(s.Problems, now.Messages()) || s.OK != (now == nil) {
			t.Errorf("with %q, the status has %q and ok: %t", now, s.Problems, s.OK)
		}
	}
}

func TestAcknowledgedLimitationDoesNotDegrade(t *testing.T) {
	table := new(Table)
	table.Acknowledge([]string{problem.NotFIPS})
	table.Register(func() problem.List {
		return problem.List{problem.New(problem.NotFIPS, "text"), problem.New(problem.ClientIPPreserved, "text")}
	})
	var s api.Status
	table.Report(&s)

	open := s.ProblemDetails
	if len(open) != 1 || open[0].ID != problem.ClientIPPreserved || !open[0].Degraded || !s.OK {
		t.Errorf("the problems are %+v", open)
	}
	if len(s.Acknowledged) != 1 || s.Acknowledged[0].ID != problem.NotFIPS {
		t.Errorf("acknowledged: %+v", s.Acknowledged)
	}
}

func TestControllerReportsAMissingCA(t *testing.T) {
	s := &api.Status{Cluster: "east", Stores: []api.Store{{Local: true, Connected: true}}}
	got := OfEtcdMembers(s, plan.Report{NoQuorum: "outdated", Problems: []string{"reworded", "other"}, LacksCA: true})
	if len(got) != 2 || got[0].Code != problem.CodeCAMissing || got[1].Code != "" {
		t.Errorf("got %#v", got)
	}
}
