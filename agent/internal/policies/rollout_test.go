package policies

import (
	"testing"

	"causeway/observe/api"
	"causeway/policy"
)

func TestOnlyPoliciesThatANodeMayLackArePending(t *testing.T) {
	a := policy.Ref{Name: "a"}
	b := policy.Ref{Name: "b"}
	last := new(snapshot)
	for _, versions := range []map[policy.Ref]policy.ID{{}, {a: 1}, {a: 1, b: 10}, {a: 1, b: 20}} {
		now := &snapshot{entries: map[string]*entry{}}
		for ref, version := range versions {
			now.entries[ref.Key()] = &entry{version: version, resolved: new(policy.Policy)}
			now.digest += version
		}
		now.rollout, last = rolloutAfter(last, now), now
	}
	for digest, want := range map[policy.ID][2]bool{0: {true, true}, 1: {false, true}, 11: {false, true}, 99: {true, true}} {
		all := []api.Policy{{Ref: a}, {Ref: b}}
		last.rollout.markPending(all, digest)
		if got := [2]bool{all[0].Pending, all[1].Pending}; got != want {
			t.Errorf("with a node at digest %d, pending is %v, want %v", digest, got, want)
		}
	}
}
