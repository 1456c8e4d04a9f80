package redact

import (
	"slices"
	"testing"

	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/observe/overview/incident"
)

func TestAClustersStatusShowsNoMoreThanANodes(t *testing.T) {
	node := &api.Status{Cluster: "east", Node: "node1"}
	node.AddProblems(api.Problem{ID: problem.PodNetwork, Message: "pod bank/vault cannot start"})
	silent := api.Findings{Silent: []api.SilentNode{{Node: "east/node2", Error: "dial tcp 192.0.2.2: refused"}}}
	cluster := incident.ForCluster(node, incident.Merge(incident.FindingsOf(node), silent))

	for namespace, want := range map[string][]string{
		"east": {"No answer from east/node2."},
		"bank": {adminOnly, "No answer from east/node2."},
	} {
		if got := To([]string{namespace}).Status(cluster); got.Findings != nil || !slices.Equal(got.Problems, want) {
			t.Errorf("a reader of %s sees %q and %+v", namespace, got.Problems, got.Findings)
		}
	}
}
