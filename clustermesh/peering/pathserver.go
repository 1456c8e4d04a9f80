package peering

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/internal/kv"
	"causeway/internal/wait"
	"causeway/internal/wait/rtt"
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
			sanitize(err.Error()))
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
	p.setPath(path, to, key)
	return l.writeWithAliases(ctx, &p.Peer, to, []kv.Condition{{Key: PeerKey(p.Name()), Revision: p.revision}})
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

// Renumber switches to a free ID for a joiner that leads, if the ID is the only
// conflict.
func (h pathsServer) Renumber(ctx context.Context, req *RenumberRequest) (*RenumberResponse, error) {
	v := h.v
	_, local, joiner, issuer, err := v.authenticateJoiner(ctx, req.GetToken(), req.GetJoiner())
	if err != nil {
		return nil, err
	}
	all, free := conflicts(joiner, issuer), freeID(joiner, issuer)
	if len(all) == 0 {
		return &RenumberResponse{}, nil
	}
	issuer.info.ID = free
	if !joiner.leads || local.Renumber == nil || free == 0 ||
		len(conflicts(joiner, issuer)) > 0 {
		return nil, reject(codes.FailedPrecondition, Refusal_CONFLICT, "%s", strings.Join(all, "; "))
	}
	v.Log.Info("changing the cluster ID to join another cluster's mesh", "cluster", joiner.info.Name, "id", free)
	// An agent that serves this call restarts as a result.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), joinTimeout)
	defer cancel()
	if err := local.Renumber(ctx, free); err != nil {
		return nil, v.localFailure(err)
	}
	return &RenumberResponse{}, nil
}

// errIssuerRenumbered means that preflight must start over.
var errIssuerRenumbered = errors.New("the other cluster has changed its ID")

// renumberIssuer asks the issuer to change its ID, and waits for its agents.
func (c *connect) renumberIssuer(ctx context.Context, conflicts []string) error {
	timeout := c.network.timeout(c.token.Cluster, renumberTimeout, 2*rtt.Request)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	old := c.issuer.info
	_, err := NewPathsClient(c.link.GRPC).Renumber(ctx, &RenumberRequest{
		Token: c.credential(), Joiner: c.own.message(),
	})
	err = fromPeer(old.Name, err)
	switch {
	case reasonIn(err) == Refusal_CONFLICT:
		return &ConflictError{Cluster: old.Name, Conflicts: conflicts}
	case err != nil && codeOf(err) != codes.Unavailable:
		return err
	}
	c.notice(StagePreflight, "cluster ID %d of %s is already used in the mesh of %s: "+
		"%[2]s is switching to a free ID and restarting its agents",
		old.ID, old.Name, c.own.info.Name)
	for wait.Sleep(ctx, 200*time.Millisecond) {
		again := issuerConn{network: c.network, token: c.token}
		if again.dial(ctx, c.own, discardCheck) != nil {
			continue
		}
		resp, err := again.look(ctx, c.own, false)
		again.link.Close()
		if err == nil && resp.GetIssuer().GetCluster().GetId() != uint32(old.ID) {
			return errIssuerRenumbered
		}
	}
	return fmt.Errorf("the agents of cluster %s were restarting with a new cluster ID and were not ready within %s: "+
		"check their logs, then connect again",
		old.Name, timeout)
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
		joiner, sanitize(err.Error()))
}
