package clustermesh

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
)

// The exporter restarts during an etcd outage, and the backends then change back
// to what etcd has.
func TestPeersDropTheGossipOfAnEarlierExporter(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := newEast(t)
		own := store.Client()
		peers := store.Client()
		tables := tabletest.New(t)
		k := publishing(t, own)
		for n := range k.tables.Nodes.Objects(k.tables.DB.ReadTxn()) {
			entry := node(n.Name, n.Address.String(), n.PodCIDRs[0].String())
			entry.Cluster = "east"
			entry.ClusterID = 1
			if err := store.Put(t.Context(), identity.NodeKey("east", n.Name), identity.EncodeNode(entry)); err != nil {
				t.Fatal(err)
			}
		}
		peer := NewFollower(FollowerConfig{
			Cluster: "east", ID: 1, Self: identity.NodeName{Cluster: "west", Node: "node1"}, Store: peers,
			Tables: tables, Refusals: table.NewRefusals(), Log: slog.New(slog.DiscardHandler),
			Claims: NewClaims(identity.ClusterInfo{Name: "west", ID: 2, PodCIDRs: prefixes("10.2.0.0/16")}),
		})
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- peer.Run(ctx) }()
		defer func() { stop(); <-done }()
		expect := func(when string, want ...string) {
			t.Helper()
			waitQuiescent()
			var got []string
			for b := range tables.Backends.Objects(tables.DB.ReadTxn()) {
				got = append(got, b.Address.String())
			}
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Fatalf("%s: backends %v, want %v; rejected: %+v", when, got, want, peer.Refusals.List())
			}
		}
		expect("before the outage", "10.1.1.5", "10.1.1.6")

		own.Disconnect()
		peers.Disconnect()
		// One slice grows, one is withdrawn, and one is new.
		k.apply(shopPod(2, 7, "shop-a"), without[lb.Backend]{shopPod(1, 6, "shop-b")}, shopPod(2, 8, "shop-c"))
		waitQuiescent()
		var updates []News
		for len(k.told) > 0 {
			updates = append(updates, <-k.told)
		}
		gossip := func() {
			for _, n := range updates {
				peer.Offer(n)
			}
		}
		gossip()
		k.end()
		time.Sleep(2 * orphanGrace)
		peers.Reconnect()
		expect("before an election", "10.1.1.5", "10.1.2.7", "10.1.2.8")

		publishing(t, store.Client())
		expect("with a new exporter", "10.1.1.5", "10.1.1.6")
		gossip()
		expect("after late gossip", "10.1.1.5", "10.1.1.6")
	})
}
