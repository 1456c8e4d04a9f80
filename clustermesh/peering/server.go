package peering

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/coalesce"
	"causeway/clustermesh/peering/internal/locate"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity/pki"
	"causeway/internal/version"
	"causeway/kvstore"
)

// maxVerifying limits concurrent Verify calls from peers.
const maxVerifying = 2

// server implements the peering API for other clusters.
type server struct {
	rpc.UnimplementedPeeringServer
	*Config
	keys      keySource
	node      nodeAccess
	network   *peernet.Network
	records   *peerstore.Store
	tokens    *tokens.Store
	client    *peerclient.Client
	locator   *locate.Locator
	rings     *ringUpdater
	connector *connector
	merger    *merger
	paths     *pathChanger

	pending   pendingCSRs
	coalescer coalesce.Group
	verifying chan struct{} // semaphore
}

// localFailure returns the error for a request that failed for a local
// reason. It hides the details, which may reveal the contents of etcd.
func (v *server) localFailure(err error) error {
	v.Log.Warn("failed to handle a peer's request", "error", err)
	if errors.Is(err, errNoRing) {
		return rpc.Reject(codes.Unavailable, rpc.Refusal_UNKNOWN, "%s", errNoRing)
	}
	if errors.Is(err, version.ErrUnsupported) {
		return rpc.Reject(codes.FailedPrecondition, rpc.Refusal_CONFLICT, "%s", rpc.WithCode(rpc.Refusal_TOO_OLD, err))
	}
	if errors.Is(err, errNoAgent) {
		return rpc.Reject(codes.Unavailable, rpc.Refusal_UNKNOWN, "%s; try again", errNoAgent)
	}
	if errors.Is(err, kvstore.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded) {
		return rpc.Reject(codes.Unavailable, rpc.Refusal_UNKNOWN, "its etcd is unavailable; try again")
	}
	return rpc.Reject(codes.Internal, rpc.Refusal_UNKNOWN, "internal error; see %s", v.node.logLocation())
}

// userOf returns the user of the certificate that this cluster's CA has signed
// for the caller, or "".
func userOf(ctx context.Context) string {
	if chains := nodelink.TLSState(ctx).VerifiedChains; len(chains) > 0 {
		return chains[0][0].Subject.CommonName
	}
	return nodelink.CallerOf(ctx).User
}

// privilegedCaller is like caller, for a request that changes state. It rejects the
// nodes of a peer with node credentials.
func (v *server) privilegedCaller(ctx context.Context) (peerstore.StoredPeer, error) {
	p, err := v.caller(ctx)
	if err == nil && p.Restricted {
		err = v.checkProof(ctx, p.Peer)
	}
	return p, err
}

// checkProof rejects a request unless it comes from a holder of p's CA key.
func (v *server) checkProof(ctx context.Context, p records.Peer) error {
	if err := nodelink.VerifyProof(ctx, p.Name(), []byte(p.Authority), v.Now()); err != nil {
		return rpc.Reject(codes.PermissionDenied, rpc.Refusal_UNKNOWN,
			"the request needs the CA key of cluster %s, whose nodes may only read: %s", p.Name(), err)
	}
	return nil
}

// caller returns the record of the peer that sent a request, identified by the
// certificate that this cluster's CA signed for it.
func (v *server) caller(ctx context.Context) (peerstore.StoredPeer, error) {
	p, err := v.connectionOf(ctx)
	if err == nil && p.User != userOf(ctx) {
		return peerstore.StoredPeer{}, rpc.Reject(codes.PermissionDenied, rpc.Refusal_REPLACED,
			"this cluster's certificate there was replaced after a node was revoked")
	}
	return p, err
}

// connectionOf is like caller, but also accepts a user that has been replaced.
func (v *server) connectionOf(ctx context.Context) (peerstore.StoredPeer, error) {
	user := userOf(ctx)
	if user == "" {
		return peerstore.StoredPeer{}, rpc.Reject(codes.Unauthenticated, rpc.Refusal_UNKNOWN,
			"the request requires a certificate signed by cluster %s", v.Self.Cluster)
	}
	left := rpc.Reject(codes.PermissionDenied, rpc.Refusal_LEFT,
		"it is no longer connected to this cluster: disconnect it here too, or reconnect with a new token")
	cluster, ok := pki.ClusterOf(user)
	if !ok {
		return peerstore.StoredPeer{}, left
	}
	p, found, err := v.records.Get(ctx, cluster)
	switch {
	case err != nil:
		return peerstore.StoredPeer{}, v.localFailure(err)
	case !found || (p.User != user && (p.FirstUser == "" || p.State == records.Left)):
		return peerstore.StoredPeer{}, cmp.Or(v.checkLost(ctx, cluster, user), left)
	case p.State == records.Left:
		return peerstore.StoredPeer{}, left
	}
	return p, nil
}

// Confirm moves the caller from Joining to Connected.
func (v *server) Confirm(ctx context.Context, _ *rpc.ConfirmRequest) (*rpc.ConfirmResponse, error) {
	p, err := v.privilegedCaller(ctx)
	if err != nil {
		return nil, err
	}
	if err := v.records.MarkConnected(ctx, p); err != nil {
		return nil, v.localFailure(err)
	}
	return &rpc.ConfirmResponse{}, nil
}

// Verify runs all connectivity checks against the caller.
func (v *server) Verify(req *rpc.VerifyRequest, stream grpc.ServerStreamingServer[rpc.VerifyEvent]) error {
	p, err := v.caller(stream.Context())
	if err != nil {
		return err
	}
	timeout := time.Duration(min(req.GetTimeout(), maxVerifyTimeout.Milliseconds())) * time.Millisecond
	if timeout <= 0 {
		timeout = maxVerifyTimeout
	}
	ctx, cancel := context.WithTimeout(stream.Context(), timeout)
	defer cancel()
	select {
	case v.verifying <- struct{}{}:
		defer func() { <-v.verifying }()
	case <-ctx.Done():
		return rpc.Reject(codes.ResourceExhausted, rpc.Refusal_UNKNOWN,
			"it is busy running checks for other peers; try again")
	}
	var sending sync.Mutex // Send is not safe for concurrent use
	failed := v.Config.Verify(ctx, p.At(v.Now()), req.GetWait(), func(c peercheck.Check) {
		sending.Lock()
		defer sending.Unlock()
		_ = stream.Send(&rpc.VerifyEvent{Check: rpc.CheckMessage(c)}) // if the client is gone, ctx is canceled
	})
	sending.Lock()
	defer sending.Unlock()
	last := &rpc.VerifyEvent{}
	if failed != nil {
		last.Failure = nodelink.Sanitize(failed.Error())
	}
	return stream.Send(last)
}

// Report returns this node's view of the connection to the caller.
func (v *server) Report(ctx context.Context, _ *rpc.ReportRequest) (*rpc.ReportResponse, error) {
	p, err := v.caller(ctx)
	if err != nil {
		return nil, err
	}
	r, err := v.node.report(ctx, p.Name())
	if err != nil {
		return nil, v.localFailure(err)
	}
	return &rpc.ReportResponse{
		At: r.At.UnixMilli(), Cluster: r.Node.Cluster, Node: r.Node.Node, Problems: r.Problems, Rtt: int64(r.RTT),
		Last: int64(r.Last), Code: r.Code,
		Loss: r.Loss, Mtu: int64(r.MTU), State: string(p.State), GossipKeys: r.GossipKeys,
	}, nil
}

// Renew signs a new certificate for the caller's user.
func (v *server) Renew(ctx context.Context, req *rpc.RenewRequest) (*rpc.RenewResponse, error) {
	p, err := v.privilegedCaller(ctx)
	if err != nil {
		return nil, err
	}
	authority, err := v.keys.Authority(ctx)
	if err != nil {
		return nil, v.localFailure(err)
	}
	cert, err := authority.Sign(req.GetRequest(), pki.Request{User: p.User}, v.Now())
	if err != nil {
		return nil, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "the CSR was rejected: %s", err)
	}
	leaf, err := pki.ParseCert(cert)
	if err != nil {
		return nil, v.localFailure(err)
	}
	p.UserExpires = leaf.NotAfter
	if err := v.records.Swap(ctx, p); err != nil {
		return nil, v.localFailure(err)
	}
	return &rpc.RenewResponse{Certificate: cert}, nil
}

// Leave revokes the caller's user and records that it has left.
func (v *server) Leave(ctx context.Context, req *rpc.LeaveRequest) (*rpc.LeaveResponse, error) {
	p, err := v.privilegedCaller(ctx)
	if err != nil {
		return nil, err
	}
	if err := v.leave(ctx, p, req.GetUndo()); err != nil {
		return nil, err
	}
	return &rpc.LeaveResponse{}, nil
}

func (v *server) leave(ctx context.Context, p peerstore.StoredPeer, undo bool) error {
	neverConnected := undo && p.State == records.Joining
	if undo {
		p.State = records.Joining // so that MarkLeft deletes the record
	}
	// The caller waits only briefly, and does not call again.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	if err := v.records.MarkLeft(ctx, p); err != nil {
		return v.localFailure(err)
	}

	if neverConnected {
		if err := v.tokens.GiveBack(ctx, p.Name()); err != nil {
			v.Log.Warn("failed to make the token of a failed connect valid again", "cluster", p.Name(), "error", err)
		}
	}
	return nil
}
