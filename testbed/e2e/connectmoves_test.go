package e2e

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// connectThrough opens 100 connections per second with a timeout of 1 s, and causes a fault
// once that has begun.
func (m *mesh) connectThrough(client string, to netip.AddrPort, fault func()) (result testbed.LoadResult) {
	m.Helper()
	at, err := testbed.ParseTarget(client)
	if err != nil {
		m.Fatal(err)
	}

	var out strings.Builder
	done := make(chan error, 1)
	go func() {
		_, err := m.bed.Exec(m.Context(), at, []string{
			"clustermesh", "testbed", "load", "--url", "http://" + to.String() + "/", "--rate", "100", "--duration", "10s",
			"--ack-timeout", "1s", "--timeout", "10s", "-o", "json",
		}, testbed.Stdio{Out: &out})
		done <- err
	}()
	m.eventually("the load has begun", func() string {
		if m.command(client, "ss", "-Htn", "dport", "=", fmt.Sprint(":", backendPort)) == "" {
			return "the client has no connection"
		}
		return ""
	})

	fault()
	if err := <-done; err != nil {
		m.Fatal(err)
	}
	if err := json.Unmarshal([]byte(out.String()), &result); err != nil {
		m.Fatalf("the client printed %q: %v", out.String(), err)
	}
	return result
}

// All backends are 80 ms away, on paths that lose 2 % of the packets.
func TestNoConnectFailsAtADistance(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	testenv.Tools(t, "ss")
	const rtt = 80 * time.Millisecond
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{
		Clusters: []string{"east", "west", "north"}, Distance: testbed.Distance{RTT: rtt, Loss: 2},
	})}

	for _, cluster := range []string{"west", "north"} {
		m.dbServer(cluster, "node1")
		m.dbServer(cluster, "node2")
		agent := m.bed.Client(cluster, "node1")
		defer agent.Close()
		if _, err := agent.ApplyServices(m.Context(), []byte(dbManifest("db", dbPorts, nil))); err != nil {
			t.Fatal(err)
		}
	}
	client := m.dbClient("client")
	db := m.declareDB("db")[0]

	for _, victim := range []testbed.Victim{{Kind: "node", Cluster: "west", Node: "node2"}, {Kind: "cluster", Cluster: "west"}} {
		m.eventually("all backends serve", func() string {
			var all testbed.LoadResult
			out, _ := run(t, m.bed, client,
				"clustermesh", "testbed", "load", "--url", "http://"+db.String()+"/", "--rate", "50", "--duration", "1s", "-o", "json")
			if err := json.Unmarshal([]byte(out), &all); err != nil || len(all.Servers) != 4 {
				return "the client printed " + out
			}
			return ""
		})

		result := m.connectThrough(client, db, func() { m.kill(victim) })
		t.Logf("a dead %s: %+v; %d requests failed: %v", victim.Kind, result.Connects, result.Failed, result.Errors)
		if result.Connects.Failed > 0 || result.Connects.Calls < 500 {
			t.Errorf("with a dead %s, %d of %d connect() calls failed", victim.Kind, result.Connects.Failed, result.Connects.Calls)
		}
		slowest := time.Duration(result.Connects.SlowestMS * float64(time.Millisecond))
		promiseWithin(t, "the slowest connect() with a dead "+victim.Kind, slowest, 500*time.Millisecond+3*rtt)

		if victim.Kind == "node" {
			m.start(victim)
		}
	}

	m.waitPrinted("east/node1", `causeway_connect_moves_total{cause="silent",service="default/db"}`, "metrics")
	m.waitPrinted("east/node1", "moved to another backend", "observe", "--service", "default/db", "--failure", "unanswered")
}
