package pods

import (
	"testing"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

func (f *fakePods) PodWorkload(_, _, _ string) string {
	owner, _ := f.owner.Load().(string)
	return owner
}

func TestEndpointFollowsItsPodsOwner(t *testing.T) {
	n := newCNINode(t)
	n.source.owner.Store("ReplicaSet/shop")
	n.start(t)
	n.add(t, sandbox(t, "one", "default/shop-1", "uid-1"))
	if ep, _ := n.pods.registry.get("default/shop-1"); ep.Workload != "ReplicaSet/shop" {
		t.Errorf("the workload is %q", ep.Workload)
	}
	n.source.owner.Store("Deployment/shop")
	n.pods.Relabel("default", "shop-1", identity.Labels{"app": "shop"})
	tabletest.Until(t, n.tables, n.tables.Endpoints, "it has the new owner", func(txn statedb.ReadTxn) bool {
		row, _, ok := n.tables.Endpoints.Get(txn, n.tables.Endpoints.ByKey("default/shop-1"))
		return ok && row.Object.Workload == "Deployment/shop"
	})
}
