package links

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/testbed/bubble"
)

func TestBlackHoleWithinACluster(t *testing.T) {
	tables := tabletest.New(t)
	bubble.Test(t, func(t *testing.T) {
		path, node := &fakePath{mtu: 1390, rtt: 3 * time.Millisecond, sent: map[netip.Addr]int{}}, westNode(2)
		path.links = New(Config{Tables: tables, Echo: path, MTU: 1390})
		own := &Own{Links: path.links}
		p := own.syncPaths([]identity.Node{node})[0]
		p.lastReply = time.Now().Add(time.Hour)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go own.watchMTU(ctx)
		after := func() string {
			time.Sleep(2*ownMTUInterval + 1234567*time.Microsecond)
			return strings.Join(own.BlackHoles(), "\n")
		}
		if got := after(); got != "" {
			t.Errorf("a sound path: %s", got)
		}
		path.setMTU(1290)
		if got := after(); !strings.Contains(got, "1390 bytes to west/node2") || !strings.Contains(got, "by 100 bytes") {
			t.Errorf("a black hole: %q", got)
		}
		path.setMTU(1390)
		if got := after(); got != "" {
			t.Errorf("a repaired path: %s", got)
		}
	})
}

func TestLossAndSmallNodesAreNoBlackHole(t *testing.T) {
	tables := tabletest.New(t)
	bubble.Test(t, func(t *testing.T) {
		path, node := &fakePath{mtu: 1290, rtt: 3 * time.Millisecond, sent: map[netip.Addr]int{}}, westNode(2)
		path.links, node.MTU = New(Config{Tables: tables, Echo: path, MTU: 1390}), 1290
		random := rand.New(rand.NewPCG(1, 2))
		path.drop = func(netip.Addr, int) bool { return random.IntN(2) == 0 }
		for range 100 {
			if mtu, through := path.links.CheckMTU(t.Context(), node); through < mtu {
				t.Fatalf("%d of %d bytes get through", through, mtu)
			}
		}
	})
}
