package api

import "testing"

func TestAcknowledgedLimitationDoesNotDegrade(t *testing.T) {
	var s Status
	for _, id := range []string{ProblemNotFIPS, ProblemClientIPPreserved} {
		s.AddLimitation(Problem{ID: id, Message: "text"}, []string{ProblemNotFIPS})
	}

	open := s.ProblemDetails
	if len(open) != 1 || open[0].ID != ProblemClientIPPreserved || !open[0].Degraded || len(s.Problems) > 0 {
		t.Errorf("the problems are %+v", open)
	}
	if len(s.Acknowledged) != 1 || s.Acknowledged[0].ID != ProblemNotFIPS {
		t.Errorf("acknowledged: %+v", s.Acknowledged)
	}
}

func TestOnlyLimitationsCanBeAcknowledged(t *testing.T) {
	if err := CheckAcknowledged(Limitations()); err != nil {
		t.Error(err)
	}
	for _, id := range []string{ProblemEtcd, "client-ip-preserve", ""} {
		if CheckAcknowledged([]string{id}) == nil {
			t.Errorf("%q was accepted", id)
		}
	}
}
