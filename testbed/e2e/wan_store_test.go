package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed"
)

// distantPair returns two unconnected clusters with one node each.
func distantPair(t *testing.T, transit bool, d testbed.Distance) *mesh {
	t.Helper()
	o := testbed.Options{Clusters: []string{"east", "west"}, Nodes: 1, Distance: d}
	if transit {
		return behindNAT(t, westDialsEast(o))
	}
	return sameRanges(t, o)
}

// At the distance of a geostationary link, connect and the commands that follow it work.
func TestConnectAt600ms(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	parallel(t)
	for _, path := range []string{"direct", "transit"} {
		t.Run(path, func(t *testing.T) {
			parallel(t)
			m := distantPair(t, path == "transit", testbed.Distance{RTT: 600 * time.Millisecond})
			m.mustJoin("east", "west", "path: "+path, "in sync")
			m.wantConnected("east", "west")
			m.wantConnected("west", "east")
			said, code := run(t, m.bed, "west/node1", "clustermesh", "troubleshoot", "east")
			t.Log(said)
			if code != 0 || strings.Contains(said, "differs by") {
				t.Errorf("troubleshoot exits with %d", code)
			}
			client := m.bed.Client("west", "node1")
			defer client.Close()
			if done, err := client.Disconnect(t.Context(), "east", false); err != nil || !done.Told {
				t.Errorf("disconnect: %+v, %v", done, err)
			}
		})
	}
}

// An agent that restarts behind a slow or lossy link syncs a peer with many Services.
func TestFirstSyncOverASlowLink(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	parallel(t)
	const services = 1200
	for path, distance := range map[string]testbed.Distance{
		"transit": {RTT: 250 * time.Millisecond, Loss: 2},
		"direct":  {RTT: 30 * time.Millisecond, Rate: 256_000},
	} {
		t.Run(path, func(t *testing.T) {
			parallel(t)
			m := distantPair(t, path == "transit", testbed.Distance{RTT: time.Millisecond})
			m.mustJoin("east", "west", "path: "+path)
			m.exportServices("west", services)
			storeOfWest := func() (store api.Store) {
				client := m.bed.Client("east", "node1")
				defer client.Close()
				if status, err := client.Status(t.Context()); err == nil {
					for _, s := range status.Stores {
						if s.Cluster == "west" {
							store = s
						}
					}
				}
				return store
			}
			synced := func() bool { s := storeOfWest(); return s.Synced && s.Entries >= services }
			testenv.Eventually(t, "east has the Services", synced)

			if err := m.bed.Delay(t.Context(), "east", "west", distance); err != nil {
				t.Fatal(err)
			}
			agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
			if err := m.bed.Kill(t.Context(), agent); err != nil {
				t.Fatal(err)
			}
			began := time.Now()
			if err := m.bed.Start(t.Context(), agent); err != nil {
				t.Fatal(err)
			}
			for !synced() {
				if time.Since(began) > 3*time.Minute || !wait.Sleep(t.Context(), time.Second) {
					t.Fatalf("not synced: %+v", storeOfWest())
				}
			}
			store := storeOfWest()
			t.Logf("synced %d entries in %s, with %d reconnects",
				store.Entries, time.Since(began).Round(time.Second), store.Reconnects)
			if distance.Loss == 0 && store.Reconnects > 0 {
				t.Error("the connection was reported as lost while data was arriving")
			}
		})
	}
}

// exportServices declares global Services with three ports each.
func (m *mesh) exportServices(cluster string, count int) {
	m.Helper()
	client := m.bed.Client(cluster, "node1")
	defer client.Close()
	const perRequest = 60
	for first := 0; first < count; first += perRequest {
		var manifests []byte
		for i := first; i < min(first+perRequest, count); i++ {
			manifests = fmt.Appendf(manifests, `---
apiVersion: v1
kind: Service
metadata: {name: service-%d, annotations: {service.cilium.io/global: "true"}}
spec:
  selector: {app: none}
  ports: [{name: http, port: 80}, {name: grpc, port: 81}, {name: metrics, port: 82}]
`, i)
		}
		if _, err := client.ApplyServices(m.Context(), manifests); err != nil {
			m.Fatal(err)
		}
	}
}
