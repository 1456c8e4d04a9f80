//go:build linux

package server

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// maxListings is how many pages the server reads at a time for local clients,
// and again for peers.
const maxListings = 8

// listGate queues requests for ranges of keys. When all agents list at once, it
// bounds the server's memory and leaves CPU for writes and health checks.
type listGate struct {
	limits       *limits
	local, peers *semaphore.Weighted
}

func newListGate(limits *limits) *listGate {
	return &listGate{
		limits: limits, local: semaphore.NewWeighted(maxListings), peers: semaphore.NewWeighted(maxListings),
	}
}

func (g *listGate) call(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if r, ok := req.(*pb.RangeRequest); !ok || len(r.GetRangeEnd()) == 0 {
		return handler(ctx, req)
	}
	slots := g.local
	if g.limits.isLimited(callerOf(ctx).user) {
		slots = g.peers
	}
	if err := slots.Acquire(ctx, 1); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	defer slots.Release(1)
	return handler(ctx, req)
}
