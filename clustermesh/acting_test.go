package clustermesh

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
	"causeway/kvstore/journal"
	"causeway/lb"
)

// candidate starts an agent with two slices. Gossip reports *started as the other
// agents' incarnation.
func candidate(t *testing.T, node string, store kvstore.Store, started *atomic.Uint64) *kube {
	k := newKube(t, node, store)
	k.exporter.Incarnation = func(string) uint64 { return started.Load() }
	k.apply(shop(true, true), shopPod(1, 5, "shop-a"), shopPod(1, 6, "shop-b"))
	close(k.start().synced)
	waitQuiescent()
	return k
}

func waitForActing() {
	time.Sleep(actingDelay)
	waitQuiescent()
}

func TestAgentActsForALostExporter(t *testing.T) {
	for _, loss := range []string{"dies", "restarts"} {
		t.Run(loss, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				var started atomic.Uint64
				store := newEast(t)
				leaderClient := store.Client()
				client := store.Client()
				leader := candidate(t, "node2", leaderClient, &started)
				k := candidate(t, "node1", client, &started)
				leaderClient.Disconnect()
				client.Disconnect()
				waitForActing()
				k.wantHeard("while the leader runs")

				leader.end()
				k.apply(without[lb.Backend]{shopPod(1, 6, "shop-b")})
				if loss == "restarts" {
					started.Store(uint64(time.Now().UnixNano()))
				} else {
					tabletest.Put(t, k.tables, k.tables.Liveness,
						identity.Liveness{Cluster: "east", Node: "node2", State: identity.NodeDead})
				}
				waitForActing()
				k.wantHeard("after the leader's end", sliceOne+": 10.1.1.5@node1", sliceTwo+": gone")
				k.apply(shopPod(1, 7, "shop-a"))
				waitQuiescent()
				told := k.wantHeard("of a new backend", sliceOne+": 10.1.1.5@node1 10.1.1.7@node1")
				if stored := sliceIn(t, store, sliceOne); told.Incarnation <= stored.Incarnation {
					t.Errorf("peers would ignore term %d after %d", told.Incarnation, stored.Incarnation)
				}

				client.Reconnect()
				waitForActing()
				wantPublished(t, store, "when etcd is back", map[string]string{
					shopKey: "service", sliceOne: "10.1.1.5@node1 10.1.1.7@node1",
				})
				if stored := sliceIn(t, store, sliceOne); stored.Incarnation <= told.Incarnation {
					t.Errorf("peers would ignore term %d after %d", stored.Incarnation, told.Incarnation)
				}
			})
		})
	}
}

// An agent that starts without etcd cannot know that the leader still has it.
func TestLeaderSupersedesAnActingExporter(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var started atomic.Uint64
		store := newEast(t)
		leader := candidate(t, "node2", store.Client(), &started)
		cutOff := store.Client()
		cutOff.Disconnect()
		k := candidate(t, "node1", cutOff, &started)
		waitForActing()
		if len(k.told) == 0 {
			t.Fatal("the first node gossips nothing")
		}
		told := <-k.told
		leader.follower.Offer(told)
		waitForActing()
		if stored := sliceIn(t, store, told.Key); stored.Incarnation <= told.Incarnation {
			t.Errorf("peers would ignore term %d after %d", stored.Incarnation, told.Incarnation)
		}
	})
}

// An agent that restarts without etcd never reads the access controls, and only
// its journal has the slice that was emptied meanwhile.
func TestRestartedAgentActs(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		client := newEast(t).Client()
		path := t.TempDir()
		agent := func(run uint64) *kube {
			dir, err := journal.OpenDir(path, journal.Run{Incarnation: run}, run-1, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			k := newKube(t, "node1", client)
			k.journal = dir.Open("east", "")
			k.exporter.Incarnation = func(string) uint64 { return 0 }
			return k
		}
		k := agent(1)
		k.apply(shop(true, true), shopPod(1, 5, "shop-a"), shopPod(1, 6, "shop-b"))
		close(k.start().synced)
		waitForActing()
		client.Disconnect()
		k.end()

		var listed atomic.Bool
		k = agent(2)
		k.exporter.KnowsBackends = listed.Load
		k.start()
		waitForActing()
		k.wantHeard("before Kubernetes is read")
		k.apply(shop(true, true), shopPod(1, 7, "shop-a"))
		listed.Store(true)
		waitForActing()
		k.wantHeard("after the restart", sliceOne+": 10.1.1.7@node1", sliceTwo+": gone")
	})
}
