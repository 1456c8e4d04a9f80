package peering

import (
	"testing"

	"causeway/clustermesh/peering/records"
	"causeway/internal/clusterlabels"
)

func TestAssignedLabelsChangeOnlyOnRequest(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	ctx := t.Context()
	want := func(when string, labels clusterlabels.ClusterLabels) {
		t.Helper()
		if got := east.peer("west").Labels; got != labels {
			t.Errorf("%s, west has %q, want %q", when, got, labels)
		}
	}
	wantError(t, east.Decisions.SetLabels(ctx, "west", "area=eu"), "not a connected peer")
	west.mustConnect(east)
	must(t, east.Decisions.SetLabels(ctx, "west", "area=eu"))
	old := east.backUp("west")
	east.losePeer("west")
	east.restoreBackup(old, "")
	want("after a loss of etcd", "area=eu")

	must(t, east.Decisions.SetLabels(ctx, "west", "area=us"))
	east.restoreBackup(old, "")
	want("after an older backup", "area=us")

	must(t, east.Store.Put(ctx, records.PeerKey("west"), records.EncodePeer(old.Records[0])))
	if got := east.watchAccess(nil)[0].Labels; got != "area=us" {
		t.Errorf("with a stale record, a node applies %q", got)
	}

	east.part(west)
	west.mustConnect(east)
	want("after a reconnect", "")
}
