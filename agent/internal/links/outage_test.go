package links

import (
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
)

func TestUnreachableNodeIsNotPacketLoss(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		tabletest.Put(t, tables, tables.Nodes, westNode(1), westNode(2))
		var doubted atomic.Value
		path := &fakePath{mtu: 1390, rtt: time.Millisecond, sent: map[netip.Addr]int{}}
		ls := New(Config{
			Tables: tables, Self: identity.NodeName{Cluster: "east", Node: "node1"}, Echo: path, MTU: 1390,
			Doubt:  func(n identity.NodeName) { doubted.Store(n.Node) },
			Closed: func(identity.Node, time.Time) string { return "" },
		})
		path.links = ls
		ls.Open("west")
		defer ls.Close("west")
		verdict := func(node string, failed time.Time) {
			tabletest.Put(t, tables, tables.Liveness, identity.Liveness{
				Cluster: "west", Node: node, State: identity.NodeAlive, ProbeFailed: failed,
			})
		}
		wantHealthy := func(when string) {
			t.Helper()
			if p := ls.Path("west", true); !p.OK || p.Loss != 0 {
				t.Errorf("%s: %+v", when, p)
			}
		}
		time.Sleep(5 * time.Second)

		cut := westNode(2)
		path.mu.Lock()
		path.drop = func(to netip.Addr, _ int) bool { return to == cut.PodSide() }
		path.mu.Unlock()
		time.Sleep(4 * time.Second)
		if got := doubted.Load(); got != "node2" {
			t.Errorf("the node to check is %v", got)
		}
		verdict("node2", time.Now())
		time.Sleep(2 * time.Second)
		wantHealthy("with one unreachable node")

		path.setMTU(0)
		verdict("node1", time.Now())
		time.Sleep(20 * time.Second)
		if p := ls.Path("west", true); p.OK || strings.Contains(p.Problem, "must be open") {
			t.Errorf("without replies or evidence: %+v", p)
		}

		path.mu.Lock()
		path.drop = nil
		path.mtu = 1390
		path.mu.Unlock()
		time.Sleep(600 * time.Millisecond)
		verdict("node1", time.Time{})
		verdict("node2", time.Time{})
		time.Sleep(1400 * time.Millisecond)
		wantHealthy("2 s after the outage")
	})
}
