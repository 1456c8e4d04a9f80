package peers

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/kvstore/fake"
)

func TestClustersThatAreFollowedNoMoreAreStale(t *testing.T) {
	c := NewChannels(&Channel{Cluster: "east", ID: 1, Store: fake.NewMemory()})
	c.put(&Channel{Cluster: "west", ID: 2, Store: fake.NewMemory()})
	c.SetSynced(1)
	if c.IsSynced(3) {
		t.Error("what is left of a cluster may go before the records of peers have been read")
	}
	c.setLeft(nil)
	for id, want := range map[identity.ClusterID]bool{1: true, 2: false, 3: true, 0: false} {
		if got := c.IsSynced(id); got != want {
			t.Errorf("what is left of cluster %d may go: %v, want %v", id, got, want)
		}
	}
}

func TestAChannelSaysWhenItsStoreNeverHadAHeartbeat(t *testing.T) {
	store := fake.NewMemory()
	tables := tabletest.New(t)
	info := identity.ClusterInfo{
		Name: "west", ID: 2, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")},
		ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("100.64.128.0/18")}, Version: "1",
	}
	if err := store.Put(t.Context(), identity.ClusterKey, identity.EncodeCluster(info)); err != nil {
		t.Fatal(err)
	}
	refusals := table.NewRefusals()
	synced := make(chan struct{})
	c := Channel{Cluster: "west", ID: 2, Store: store, Follower: clustermesh.NewFollower(clustermesh.FollowerConfig{
		Cluster: "west", ID: 2, Self: identity.NodeName{Cluster: "east", Node: "node1"}, Store: store, Tables: tables,
		Refusals: refusals,
		Claims:   clustermesh.NewClaims(identity.ClusterInfo{Name: "east", ID: 1}), Synced: func() { close(synced) },
		Log: slog.New(slog.DiscardHandler),
	})}
	tabletest.Run(t, c.Follower.Run)
	<-synced
	if _, problems := c.State(refusals, time.Now()); len(problems) != 0 {
		t.Errorf("an agent that has just started complains: %q", problems)
	}
	if _, problems := c.State(refusals, time.Now().Add(-time.Hour)); len(problems) != 1 ||
		!strings.Contains(problems[0].Message(), "no heartbeat has arrived") {
		t.Errorf("the problems are %q", problems)
	}
}
