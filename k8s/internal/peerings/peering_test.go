package peerings

import (
	"fmt"
	"reflect"
	"testing"

	"causeway/clustermesh/peering/declaration"
)

func TestStatusFor(t *testing.T) {
	missing := declaration.Standing{Reason: declaration.ReasonSecretMissing, Message: "create it"}
	p := &Peering{}
	for _, c := range []struct {
		standing      declaration.Standing
		invalid       *declaration.Standing
		want, problem string
	}{
		{missing, &missing, "Ready=False/SecretMissing Accepted=False/SecretMissing Connected=False/SecretMissing ", ""},
		{
			declaration.Standing{Reason: declaration.ReasonConflict, Message: "ID"}, nil,
			"Ready=False/Conflict Accepted=True/Accepted Connected=False/Conflict ", "ID",
		},
		{
			declaration.Standing{Reason: declaration.ReasonConnected, PeerID: 2}, &missing,
			"Ready=True/Connected Accepted=False/SecretMissing Connected=True/Connected ", "",
		},
		{
			declaration.Standing{Reason: declaration.ReasonPeerUnreachable, PeerID: 2}, nil,
			"Ready=False/PeerUnreachable Accepted=True/Accepted Connected=True/Connected ", "",
		},
	} {
		p.Generation++
		p.Status = p.StatusFor(c.standing, c.invalid)
		got := ""
		for _, condition := range p.Status.Conditions {
			got += fmt.Sprintf("%s=%s/%s ", condition.Type, condition.Status, condition.Reason)
			if condition.ObservedGeneration != p.Generation || p.Status.ObservedGeneration != p.Generation {
				t.Errorf("%+v is not of generation %d", p.Status, p.Generation)
			}
		}
		if got != c.want || p.problem() != c.problem {
			t.Errorf("got %s and the problem %q, want %s and %q", got, p.problem(), c.want, c.problem)
		}
		if again := p.StatusFor(c.standing, c.invalid); !reflect.DeepEqual(again, p.Status) {
			t.Errorf("the same standing changes the status to %+v", again)
		}
	}
}

func TestUncheckedStatusKeepsTheConnection(t *testing.T) {
	p := &Peering{}
	p.Status = p.StatusFor(declaration.Standing{Reason: declaration.ReasonConnected, PeerID: 2, PeerCA: "ab"}, nil)
	s := p.unchecked("no controller")
	if ready := s.Conditions[0]; ready.Type != Ready || ready.Status != "Unknown" || *s.PeerCA != "ab" ||
		!reflect.DeepEqual(s.Conditions[1:], p.Status.Conditions[1:]) || p.Status.Conditions[0].Status != "True" {
		t.Errorf("%+v becomes %+v", p.Status, s)
	}
}
