package policies

import (
	"os"
	"path/filepath"
	"testing"

	"causeway/policy"
)

func TestOptionalMarker(t *testing.T) {
	standard := &policy.Policy{}
	shared := &policy.Policy{Guest: true}
	standard.Ref.Kind = policy.KindNetworkPolicy
	shared.Ref.Kind = policy.KindNetworkPolicy
	path := filepath.Join(t.TempDir(), "marker")
	for i, step := range []struct {
		policy          *policy.Policy
		noTransit, want bool
	}{{standard, true, true}, {shared, true, false}, {standard, true, true}, {standard, false, false}} {
		step.policy.Specs = []policy.Spec{{Isolates: [2]bool{true, true}}}
		e := &enforcer{}
		e.cfg.OptionalMarker = path
		e.cfg.NoTransit = step.noTransit
		e.state.primary, e.state.policies = otherPrimary, []*policy.Policy{step.policy}
		e.markOptional()
		if _, err := os.Stat(path); (err == nil) != step.want {
			t.Errorf("step %d: want marker %t, got %v", i, step.want, err)
		}
	}
}
