//go:build linux

package etcd

import (
	"context"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
)

// The clients are a sample of a cluster of 1,000 nodes.
func TestAgentsReconnectGently(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	const clients = 40
	server := startObserved(t)
	writer := server.dial(t, nil)
	fill(t, writer, "old", 200)
	var mu sync.Mutex
	var connected []time.Time
	var mirrors []*mirror
	for range clients {
		mirrors = append(mirrors, startMirror(t, server.dial(t, func(c *Config) {
			c.Nodes = func() int { return 1000 }
			c.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
				if err == nil {
					mu.Lock()
					defer mu.Unlock()
					connected = append(connected, time.Now())
				}
				return conn, err
			}
		}), kvstore.Prefix))
	}
	converge := func() {
		want := contents(t, writer)
		for _, m := range mirrors {
			testenv.Eventually(t, "a client has all entries", func() bool { return m.has(want) })
		}
	}
	converge()

	server.kill()
	mu.Lock()
	connected = nil
	mu.Unlock()
	server.start(t)
	put(t, writer, kvstore.Prefix+"restarted", nil)
	converge()
	mu.Lock()
	slices.SortFunc(connected, time.Time.Compare)
	if took := connected[len(connected)-1].Sub(connected[0]); took < maxDialSpread/3 {
		t.Errorf("all clients reconnected within %s", took)
	}
	mu.Unlock()
	for _, m := range mirrors {
		if listings, _ := m.record(); listings != 1 {
			t.Fatalf("a client has listed %d times, and not resumed its watch", listings)
		}
	}

	// While watches deliver, only the writer probes.
	const ranges = `grpc_server_started_total\{grpc_method="Range".*\}`
	before := server.metric(t, ranges)
	for range 5 {
		put(t, writer, kvstore.Prefix+"heartbeat", nil)
		<-time.After(time.Second)
	}
	if got := server.metric(t, ranges) - before; got == 0 || got > clients {
		t.Errorf("%d idle clients sent %d reads in 5 s, want only the writer's few", clients, got)
	}
}

func TestHeartbeatsReplaceHealthChecksInALargeMesh(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	s := startSite(t, 2, func(s *site) { s.peers = 9 })
	s.nodes[1].SetProxies(nil, 2) // as in a cluster that is too small to share
	put(t, s.writer, kvstore.Prefix+"heartbeat", nil)
	want := contents(t, s.writer)
	for _, n := range s.nodes {
		testenv.Eventually(t, "a node has the heartbeat", func() bool { return n.has(want) })
	}

	// Each node would read as often as the writer.
	const ranges = `grpc_server_started_total\{grpc_method="Range".*\}`
	before := s.etcd.metric(t, ranges)
	began := time.Now()
	for range 6 {
		put(t, s.writer, kvstore.Prefix+"heartbeat", nil)
		<-time.After(time.Second)
	}
	got := s.etcd.metric(t, ranges) - before
	if writers := float64(time.Since(began)/probeInterval) + 2; float64(got) > writers {
		t.Errorf("etcd got %v reads, want only the writer's %v", got, writers)
	}

	s.etcd.kill()
	for _, n := range s.nodes {
		testenv.Eventually(t, "a node notices the loss of etcd", func() bool { return !n.Status().Connected })
	}
}
