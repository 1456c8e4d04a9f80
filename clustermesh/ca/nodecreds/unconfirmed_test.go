package nodecreds

import (
	"context"
	"strings"
	"testing"

	"causeway/identity"
)

func TestRevokeNamesNodesWhoseAgentIsDown(t *testing.T) {
	c := newCluster(t, nil)
	c.Running = func(_ context.Context, n identity.Node) bool { return n.Name == "node1" }
	c.startHolder()
	for i := range 3 {
		c.node(i + 1).join()
	}
	revoke := func(node string) string {
		t.Helper()
		out, err := c.Revoke(t.Context(), node)
		must(t, err)
		return strings.Join(out.Steps, "; ")
	}
	if got := revoke("node3"); !strings.Contains(got, "no response from the agent of node2: ") {
		t.Errorf("with node2's agent down: %q", got)
	}
	if got := revoke("node2"); strings.Contains(got, "warning") {
		t.Errorf("with all other agents running: %q", got)
	}
}
