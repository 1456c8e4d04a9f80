package etcd

import (
	"context"
	"math/rand/v2"
	"net"
	"time"

	"causeway/internal/wait"
	"causeway/kvstore/internal/protocol"
)

// All agents of a cluster notice an etcd restart at the same moment. They spread their
// reaction over a time that grows with their number. The embedded etcd also reads at most 8
// pages at a time for local clients, and 8 for peers.
const (
	// smallCluster is the number of nodes up to which nothing is delayed.
	smallCluster = 16
	// smallMesh is the number of peers up to which each one's etcd gets regular
	// health checks.
	smallMesh = 3
	// dialSpread and listSpread are per node. They let an etcd see about 250 TLS
	// handshakes, or 50 nodes that list, per second.
	dialSpread    = 4 * time.Millisecond
	maxDialSpread = 4 * time.Second
	listSpread    = 20 * time.Millisecond
	maxListSpread = 20 * time.Second
	// largeProbeInterval replaces probeInterval in a larger cluster or mesh. It is
	// longer than the heartbeat's interval, so an etcd that accepts writes is not probed.
	largeProbeInterval = 8 * time.Second
	// diskProbeInterval is how often it is probed regardless, to check its disk
	// space.
	diskProbeInterval = 5 * time.Minute
)

// nodeCount returns the number of nodes that share an etcd. It may be nil.
type nodeCount func() int

func (c nodeCount) large() bool { return c != nil && c() > smallCluster }

// delay returns a random delay, which is 0 in a small cluster.
func (c nodeCount) delay(perNode, limit time.Duration) time.Duration {
	if !c.large() {
		return 0
	}
	return rand.N(min(time.Duration(c())*perNode, limit) + 1)
}

type dialFunc = func(ctx context.Context, address string) (net.Conn, error)

// paced delays connections while etcd is lost. The first connection, and one to
// another member of a working etcd, are not delayed.
func (c nodeCount) paced(dial dialFunc, lost func() bool) dialFunc {
	return func(ctx context.Context, address string) (net.Conn, error) {
		if lost() && !wait.Sleep(ctx, c.delay(dialSpread, maxDialSpread)) {
			return nil, ctx.Err()
		}
		ctx, cancel := context.WithTimeout(ctx, protocol.DialTimeout)
		defer cancel()
		return dial(ctx, address)
	}
}

// jitter returns a random duration from half of d to one and a half times d.
func jitter(d time.Duration) time.Duration { return d/2 + rand.N(d) }
