package links

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
)

// One path among many narrows and widens, whichever nodes are monitored for other faults.
func TestMTUFollowsThePathsWithinACluster(t *testing.T) {
	tables := tabletest.New(t)
	var nodes []identity.Node
	for i := range 6 {
		nodes = append(nodes, westNode(i+1))
		tabletest.Put(t, tables, tables.Nodes, nodes[i])
	}

	bubble.Test(t, func(t *testing.T) {
		var limit, narrowMTU atomic.Int32
		narrow := nodes[4]
		path := &fakePath{mtu: 1390, rtt: 3 * time.Millisecond, sent: map[netip.Addr]int{}}
		path.drop = func(to netip.Addr, size int) bool { return to == narrow.PodSide() && size > int(narrowMTU.Load()) }
		path.links = New(Config{
			Tables: tables, Self: nodes[0].NodeName(), Echo: path, MTU: 1390,
			Narrowed: func(_ string, mtu int) { limit.Store(int32(mtu)) },
		})
		own := &Own{Cluster: "west", Links: path.links, Alive: func() []identity.Node { return nodes }}

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go own.watchMTU(ctx)

		for _, step := range []struct {
			path, limit int32
			status      string
		}{
			{1390, 0, ""},
			{1290, 1290, "reduced to 1290 bytes because the path to west/node5"},
			{1200, 1200, "reduced to 1200 bytes"},
			{1300, 1300, "reduced to 1300 bytes"},
			{400, 0, "even packets of 576 bytes to west/node5"},
			{1390, 0, ""},
		} {
			narrowMTU.Store(step.path)
			time.Sleep(4 * time.Duration(len(nodes)) * ownMTUInterval) // The bubble's clock is fake.

			status := strings.Join(append(own.Narrowed().Messages(), own.Problems().Messages()...), "\n")
			if limit.Load() != step.limit || !strings.Contains(status, step.status) || (step.status == "" && status != "") {
				t.Errorf("on a path of %d bytes, the limit is %d and status says %q", step.path, limit.Load(), status)
			}
			if sent, delivered := path.links.CheckMTU(ctx, narrow); step.limit > 0 && delivered < sent {
				t.Errorf("on a path of %d bytes, troubleshoot finds a black hole", step.path)
			}
		}
	})
}

func TestLossAndSmallNodesAreNoBlackHole(t *testing.T) {
	tables := tabletest.New(t)
	bubble.Test(t, func(t *testing.T) {
		path := &fakePath{mtu: 1290, rtt: 3 * time.Millisecond, sent: map[netip.Addr]int{}}
		node := westNode(2)
		path.links = New(Config{Tables: tables, Echo: path, MTU: 1390})
		node.MTU = 1290
		random := rand.New(rand.NewPCG(1, 2))
		path.drop = func(netip.Addr, int) bool { return random.IntN(2) == 0 }
		for range 100 {
			if mtu, through := path.links.CheckMTU(t.Context(), node); through < mtu {
				t.Fatalf("%d of %d bytes get through", through, mtu)
			}
		}
	})
}
