package peering

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

// pathsServer serves the service Paths. Its other methods are in introduceown.go and
// linkkeyrotation.go.
type pathsServer struct {
	rpc.UnimplementedPathsServer
	v *server
}

// Reroute changes the path of the caller's record while it is joining.
func (h pathsServer) Reroute(ctx context.Context, req *rpc.RerouteRequest) (*rpc.RerouteResponse, error) {
	p, err := h.v.privilegedCaller(ctx)
	if err != nil {
		return nil, err
	}
	joiner, err := preflight.ParseSide(req.GetJoiner())
	if err == nil && joiner.Info.Name != p.Name() {
		err = errors.New("it describes another cluster")
	}
	if err != nil {
		return nil, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "invalid cluster information: %s",
			nodelink.Sanitize(err.Error()))
	}
	key, err := linkKeyOf(joiner.Path, req.GetLinkKey())
	if err != nil {
		return nil, err
	}
	if p.State != records.Joining {
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN,
			"the connection is established: change its path with clustermesh peers set-path")
	}
	local, err := h.v.node.describe(ctx)
	if err != nil {
		return nil, h.v.localFailure(err)
	}
	own, err := local.side(ctx)
	if err != nil {
		return nil, h.v.localFailure(err)
	}
	if !joiner.Path.Path().Indirect() || preflight.PathObstacle(joiner, own, joiner.Path) != "" {
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_CONFLICT,
			"it cannot switch to the path %q", joiner.Path)
	}
	if err := local.writePath(ctx, &p, joiner.Path, joiner, key); err != nil {
		return nil, h.v.localFailure(err)
	}
	return &rpc.RerouteResponse{}, nil
}

// writePath changes a record's path, and its aliases to match.
func (l *localCluster) writePath(
	ctx context.Context, p *peerstore.StoredPeer, path records.PathChoice, to preflight.Side, key records.LinkKey,
) error {
	p.SetRoute(to.Route(path, key))
	return l.writeWithAliases(ctx, &p.Peer, to, []kvstore.Condition{{Key: records.PeerKey(p.Name()), Revision: p.Revision}})
}

// Depart is Leave for a caller on the transit path.
func (h pathsServer) Depart(req *rpc.LeaveRequest, stream grpc.ServerStreamingServer[rpc.LeaveResponse]) error {
	p, err := h.v.privilegedCaller(stream.Context())
	if err != nil {
		return err
	}
	if stream.Send(&rpc.LeaveResponse{}) == nil {
		// The caller hangs up once it has the response.
		wait.Sleep(stream.Context(), rtt.Timeout(time.Second, nodelink.CallerRTT(stream.Context()), 0))
	}
	return h.v.leave(stream.Context(), p, req.GetUndo())
}

// adoptJoinerKeys adopts the gossip keys of a joiner that leads. If that fails, it removes
// the joiner's record again.
func (v *server) adoptJoinerKeys(ctx context.Context, local *localCluster, joiner string, keys [][]byte) error {
	if string(local.Ring().Keys[0]) == string(keys[0]) {
		return nil
	}
	err := local.Adopt(ctx, keys)
	if err == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	if p, found, _ := v.records.Get(ctx, joiner); found { // otherwise the record expires
		err = errors.Join(err, v.records.MarkLeft(ctx, p))
	}
	return rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN, "it cannot switch to the gossip keys of %s's mesh: %s",
		joiner, nodelink.Sanitize(err.Error()))
}
