package peering

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

// pathsServer serves the service Paths. Its other methods are in meet.go and rekey.go.
type pathsServer struct {
	UnimplementedPathsServer
	v *server
}

// Reroute changes the path of the caller's record while it is joining.
func (h pathsServer) Reroute(ctx context.Context, req *RerouteRequest) (*RerouteResponse, error) {
	p, err := h.v.privilegedCaller(ctx)
	if err != nil {
		return nil, err
	}
	joiner, err := parseSide(req.GetJoiner())
	if err == nil && joiner.info.Name != p.Name() {
		err = errors.New("it describes another cluster")
	}
	if err != nil {
		return nil, reject(codes.InvalidArgument, Refusal_UNKNOWN, "invalid cluster information: %s",
			nodelink.Sanitize(err.Error()))
	}
	key, err := linkKeyOf(joiner.path, req.GetLinkKey())
	if err != nil {
		return nil, err
	}
	if p.State != Joining {
		return nil, reject(codes.FailedPrecondition, Refusal_UNKNOWN,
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
	if !joiner.path.path().Indirect() || pathObstacle(joiner, own, joiner.path) != "" {
		return nil, reject(codes.FailedPrecondition, Refusal_CONFLICT, "it cannot switch to the path %q", joiner.path)
	}
	if err := local.writePath(ctx, &p, joiner.path, joiner, key); err != nil {
		return nil, h.v.localFailure(err)
	}
	return &RerouteResponse{}, nil
}

// writePath changes a record's path, and its aliases to match.
func (l *localCluster) writePath(ctx context.Context, p *storedPeer, path PathChoice, to side, key LinkKey) error {
	p.setRoute(to.route(path, key))
	return l.writeWithAliases(ctx, &p.Peer, to, []kvstore.Condition{{Key: PeerKey(p.Name()), Revision: p.revision}})
}

// Depart is Leave for a caller on the transit path.
func (h pathsServer) Depart(req *LeaveRequest, stream grpc.ServerStreamingServer[LeaveResponse]) error {
	p, err := h.v.privilegedCaller(stream.Context())
	if err != nil {
		return err
	}
	if stream.Send(&LeaveResponse{}) == nil {
		// The caller hangs up once it has the response.
		wait.Sleep(stream.Context(), rtt.Timeout(time.Second, nodelink.CallerRTT(stream.Context()), 0))
	}
	return h.v.leave(stream.Context(), p, req.GetUndo())
}

func depart(ctx context.Context, l *link, req *LeaveRequest) error {
	stream, err := NewPathsClient(l.GRPC).Depart(ctx, req)
	if err == nil {
		_, err = stream.Recv()
	}
	return err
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
	if p, found, _ := v.records.get(ctx, joiner); found { // otherwise the record expires
		err = errors.Join(err, v.records.markLeft(ctx, p))
	}
	return reject(codes.FailedPrecondition, Refusal_UNKNOWN, "it cannot switch to the gossip keys of %s's mesh: %s",
		joiner, nodelink.Sanitize(err.Error()))
}
