package agent

import (
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh"
	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
	"causeway/kvstore/fake"
)

func TestABacklogOfPublicationsIsWrittenSoonAfterAnOutage(t *testing.T) {
	bubble.Test(t, testBacklog)
}

func testBacklog(t *testing.T) {
	const backlog = 500
	tables := tabletest.New(t)
	store := fake.NewMemory()
	node := identity.Node{
		Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11"),
		Instance: "instance-0123456789", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.1.0/24")},
		Incarnation: 1,
	}
	store.Disconnect()
	publisher := &clustermesh.Publisher{Store: fake.Waiting{Memory: store}, Node: node}
	r := reconcile.New("publications", tables, tables.Publications, publisher,
		func(identity.ClusterID) bool { return true }, slog.New(slog.DiscardHandler))
	publications := []table.Publication{
		{Key: identity.ClusterKey, Value: "cluster"},
		{Key: identity.NodeKey("east", "node1"), Value: string(identity.EncodeNode(node)), Leased: true},
	}
	for i := range backlog {
		key := fmt.Sprintf("%saddresses/east/10.1.%d.%d", kvstore.Prefix, i/250, i%250)
		publications = append(publications, table.Publication{Key: key, Value: "x", Leased: true})
	}
	tabletest.Put(t, tables, tables.Publications, publications...)
	tabletest.Run(t, r.Run)
	all := func(kind table.StatusKind) func(statedb.ReadTxn) bool {
		return func(txn statedb.ReadTxn) bool {
			for row := range tables.Publications.All(txn) {
				if row.Status().Kind != kind {
					return false
				}
			}
			return true
		}
	}
	tabletest.Until(t, tables, tables.Publications, "status shows that nothing is in the store", all(table.Failed))
	time.Sleep(4 * time.Second) // an outage, until the backoff is at its maximum
	store.Reconnect()
	start := time.Now()
	tabletest.Until(t, tables, tables.Publications, "all are in the store", all(table.Done))
	if took := time.Since(start); took > reconcile.LongestRetry+time.Second {
		t.Errorf("%d publications were written %s after the outage", backlog, took)
	} else {
		t.Logf("%d publications were written %s after the outage", backlog, took)
	}
}
