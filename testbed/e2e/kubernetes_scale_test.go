package e2e

import (
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/plan"
)

// A change of one endpoint is measured at all three agents, and sends little.
func TestKubernetesScale(t *testing.T) {
	testenv.Release(t, testenv.Kubernetes)
	k := kubernetesBed(t)
	defer k.kubectl("--context", "west", "delete", "namespace", plan.ScaleNamespace, "--wait=false")
	o := testbed.ScaleOptions{Services: 20, Endpoints: 600, Largest: 400, Alone: 2, Row: 50, Rate: 50}
	result, err := k.bed.Internals().MeasureScale(t.Context(), "west", o)
	if err != nil {
		t.Fatal(err)
	}
	if len(result.Agents) != 3 {
		t.Fatalf("measured are %+v, want three agents", result.Agents)
	}
	for i, part := range []string{"publishes", "beside", "elsewhere"} {
		a := result.Agents[i]
		t.Logf("%s: %.0f MB, alone %+v, in a row %+v", a.Part, float64(a.RSSBytes)/1e6, *a.Alone, *a.Row)
		if a.Part != part || a.RSSBytes == 0 || a.MapBytes == 0 || a.Alone.KernelMS.Samples != o.Alone {
			t.Errorf("agent %d: %+v, want the one that %s, with its memory and %d changes", i, a, part, o.Alone)
		}
		if a.Row.SentBytes > 4096 {
			t.Errorf("%s sends %.0f bytes for one change, want 4096 at most", a.Part, a.Row.SentBytes)
		}
	}
	if publishes := result.Agents[0]; publishes.Row.SentBytes < 50 || publishes.Row.CPUMS <= 0 {
		t.Errorf("who publishes sends %.0f bytes and takes %.2f ms for one change, which cannot be", publishes.Row.SentBytes, publishes.Row.CPUMS)
	}
}
