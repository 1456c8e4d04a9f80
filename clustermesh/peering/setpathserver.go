package peering

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
)

// pathChangeServer is the responder's part of a path change. It does not rely on the
// initiator's checks: each step requires that this cluster's own have passed.
type pathChangeServer struct {
	rpc.UnimplementedPathChangesServer
	v     *server
	paths *pathChanger
}

type stepStream = grpc.ServerStreamingServer[rpc.PathStepEvent]

// Plan describes this cluster to a peer.
func (h pathChangeServer) Plan(ctx context.Context, _ *rpc.PathPlanRequest) (*rpc.PathPlanResponse, error) {
	p, err := h.v.privilegedCaller(ctx)
	if err != nil {
		return nil, err
	}
	own, err := h.paths.ownSide(ctx)
	if err != nil {
		return nil, h.v.localFailure(err)
	}
	return &rpc.PathPlanResponse{Side: own.PathMessage(""), Declared: string(h.declared(ctx, p.Name()))}, nil
}

func (h pathChangeServer) declared(ctx context.Context, peer string) records.PathChoice {
	if h.paths.declared == nil {
		return ""
	}
	return h.paths.declared(ctx, peer)
}

// Step applies a step to the caller's record.
func (h pathChangeServer) Step(req *rpc.PathStepRequest, stream stepStream) error {
	ctx := stream.Context()
	caller, err := h.v.privilegedCaller(ctx)
	if err != nil {
		return err
	}
	p := caller.Peer
	id := req.GetId()
	if id == "" || len(id) > records.MaxChangeID {
		return rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "the ID of the change is invalid")
	}
	switch step := req.GetStep(); {
	case step == rpc.PathStepRequest_QUERY:
	case p.Changing(id) && p.Change.Initiator:
		err = rpc.Reject(codes.PermissionDenied, rpc.Refusal_UNKNOWN, "only the initiator of a change takes its steps")
	case step == rpc.PathStepRequest_PREPARE:
		p, err = h.prepare(p, req, stream)
	case step == rpc.PathStepRequest_TRY:
		p, err = h.try(p, req, stream)
	case step == rpc.PathStepRequest_COMMIT, step == rpc.PathStepRequest_ABORT:
		p, err = h.finish(ctx, p, id, step == rpc.PathStepRequest_COMMIT)
	default:
		err = rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "the step is unknown")
	}
	if err != nil {
		return err
	}
	return stream.Send(&rpc.PathStepEvent{State: &rpc.PathState{Path: string(p.Choice()), Pending: p.Changing(id)}})
}

func (h pathChangeServer) prepare(p records.Peer, req *rpc.PathStepRequest, stream stepStream) (records.Peer, error) {
	ctx := stream.Context()
	from := records.PathChoice(req.GetFrom())
	peer, err := parsePeerSide(req.GetSide(), p)
	if err == nil && (peer.Path.IsAuto() || peer.Path == from) {
		err = errors.New("it names no new path")
	}
	if err = errors.Join(err, from.Check()); err != nil {
		return p, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "invalid cluster information: %s",
			nodelink.Sanitize(err.Error()))
	}
	key, err := linkKeyOf(peer.Path, req.GetLinkKey())
	if err != nil {
		return p, err
	}
	own, err := h.paths.ownSide(ctx)
	if err != nil {
		return p, h.v.localFailure(err)
	}
	conflicts := preflight.ChangeObstacles(own, peer, from, peer.Path)
	if declared := h.declared(ctx, p.Name()); !declared.Allows(peer.Path) {
		conflicts = append(conflicts, "its Peering has spec.path "+string(declared))
	}
	if len(conflicts) > 0 {
		return p, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_CONFLICT, "%s", strings.Join(conflicts, "; "))
	}
	change := records.PathChange{ID: req.GetId(), Expires: h.v.Now().Add(prepareLease).UTC()}
	var rejection error
	p, err = h.v.records.Modify(ctx, p, func(p records.Peer) (records.Peer, error) {
		if p.Change != nil && !p.Change.Initiator {
			p = p.Following(from) // the caller has ended its previous change
		}
		rejection = checkChangeable(p, h.v.Now())
		if rejection == nil && p.Choice() != from {
			rejection = errors.New("its record has another path, as after restoring an old backup: " +
				"disconnect and connect again")
		}
		return p.WithChange(change, peer.Route(peer.Path, key)), rejection
	})
	if rejection != nil {
		return p, rpc.Reject(codes.Aborted, rpc.Refusal_CONFLICT, "%s", rejection)
	}
	if err != nil {
		return p, h.failure(err)
	}
	return h.verify(p, 0, records.PhaseChecked, stream)
}

func (h pathChangeServer) try(p records.Peer, req *rpc.PathStepRequest, stream stepStream) (records.Peer, error) {
	if !p.Changing(req.GetId()) {
		return p, h.failure(peerstore.ErrChangeEnded)
	}
	rtt := time.Duration(min(max(req.GetRtt(), 0), maxChangeRTT.Milliseconds())) * time.Millisecond
	p, err := h.paths.advance(stream.Context(), p, records.PhaseChecked, records.PhaseTrial, h.v.Now().Add(trialLease(rtt)))
	if err != nil {
		return p, h.failure(err)
	}
	return h.verify(p, rtt, records.PhaseVerified, stream)
}

// verify runs the checks of a change's phase, and advances it if they pass.
func (h pathChangeServer) verify(
	p records.Peer, rtt time.Duration, next records.PathPhase, stream stepStream,
) (records.Peer, error) {
	ctx := stream.Context()
	var sending sync.Mutex
	send := func(e *rpc.PathStepEvent) {
		sending.Lock()
		defer sending.Unlock()
		_ = stream.Send(e) // if the client is gone, ctx is canceled
	}
	send(&rpc.PathStepEvent{Started: true})
	err := h.paths.verify(ctx, p, rtt, func(c peercheck.Check) { send(&rpc.PathStepEvent{Check: rpc.CheckMessage(c)}) })
	if err != nil {
		return p, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN, "%s", nodelink.Sanitize(err.Error()))
	}
	if p, err = h.paths.advance(ctx, p, p.Change.Phase, next, p.Change.Expires); err != nil {
		return p, h.failure(err)
	}
	return p, nil
}

// finish ends a change. It commits only one that this cluster has verified. The state
// in the response shows the outcome, also if the change had already ended.
func (h pathChangeServer) finish(ctx context.Context, p records.Peer, id string, commit bool) (records.Peer, error) {
	// The request may remove the transit link that carries it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	now, err := h.paths.modifyChange(ctx, p, id, func(p records.Peer) records.Peer {
		return p.Finished(commit && (p.Change.Phase == records.PhaseVerified || p.Change.Phase == records.PhaseCommitted))
	})
	switch {
	case errors.Is(err, peerstore.ErrChangeEnded):
		stored, err := h.v.caller(ctx)
		return stored.Peer, err
	case err != nil:
		return p, h.failure(err)
	}
	h.v.Log.Info("a peer ended a path change", "peer", now.Name(), "path", now.Choice())
	return now, nil
}

func (h pathChangeServer) failure(err error) error {
	if errors.Is(err, peerstore.ErrChangeEnded) {
		return rpc.Reject(codes.Aborted, rpc.Refusal_UNKNOWN, "%s", err)
	}
	return h.v.localFailure(err)
}
