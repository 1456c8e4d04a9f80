package policies

import (
	"strings"
	"testing"

	"causeway/observe/api"
	"causeway/policy"
	"causeway/policy/inspection"
)

func TestKeysCondition(t *testing.T) {
	ref := policy.Ref{Cluster: "east", Kind: policy.KindCilium, Namespace: "shop", Name: "api"}
	about := func(text string) map[string]string { return map[string]string{ref.Key(): text} }
	for want, keys := range map[string]inspection.Status{
		"Available: every node":                       {},
		"Pending: node b has not received Secret a/b": {Waiting: about("Secret a/b")},
		"Unavailable: Secret a/b: gone (on node b)":   {Problems: about("Secret a/b: gone")},
	} {
		s := api.PolicyStatus{Policies: []api.Policy{{Ref: ref, NeedsKeys: true}, {}}}
		addKeyStatus(&s, "a", inspection.Status{})
		addKeyStatus(&s, "b", keys)
		c := conditionsOf(s.Policies[0])[1]
		if got := c.Reason + ": " + c.Message; !strings.HasPrefix(got, want) ||
			c.True != (len(s.Problems)+len(s.Waiting) == 0) {
			t.Errorf("got %q with the status %+v, want %q", got, s, want)
		}
		if other := s.Policies[1]; len(conditionsOf(other)) != 1 || other.KeyProblem != "" {
			t.Errorf("a policy without keys is affected: %+v", other)
		}
	}
}
