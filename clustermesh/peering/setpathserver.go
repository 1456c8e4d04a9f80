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
)

// pathChangeServer is the responder's part of a path change. It does not rely on the
// initiator's checks: each step requires that this cluster's own have passed.
type pathChangeServer struct {
	UnimplementedPathChangesServer
	v     *server
	paths *pathChanger
}

type stepStream = grpc.ServerStreamingServer[PathStepEvent]

// Plan describes this cluster to a peer.
func (h pathChangeServer) Plan(ctx context.Context, _ *PathPlanRequest) (*PathPlanResponse, error) {
	p, err := h.v.privilegedCaller(ctx)
	if err != nil {
		return nil, err
	}
	own, err := h.paths.ownSide(ctx)
	if err != nil {
		return nil, h.v.localFailure(err)
	}
	return &PathPlanResponse{Side: own.pathMessage(""), Declared: string(h.declared(ctx, p.Name()))}, nil
}

func (h pathChangeServer) declared(ctx context.Context, peer string) PathChoice {
	if h.paths.declared == nil {
		return ""
	}
	return h.paths.declared(ctx, peer)
}

// Step applies a step to the caller's record.
func (h pathChangeServer) Step(req *PathStepRequest, stream stepStream) error {
	ctx := stream.Context()
	caller, err := h.v.privilegedCaller(ctx)
	if err != nil {
		return err
	}
	p := caller.Peer
	id := req.GetId()
	if id == "" || len(id) > maxChangeID {
		return reject(codes.InvalidArgument, Refusal_UNKNOWN, "the ID of the change is invalid")
	}
	switch step := req.GetStep(); {
	case step == PathStepRequest_QUERY:
	case p.changing(id) && p.Change.Initiator:
		err = reject(codes.PermissionDenied, Refusal_UNKNOWN, "only the initiator of a change takes its steps")
	case step == PathStepRequest_PREPARE:
		p, err = h.prepare(p, req, stream)
	case step == PathStepRequest_TRY:
		p, err = h.try(p, req, stream)
	case step == PathStepRequest_COMMIT, step == PathStepRequest_ABORT:
		p, err = h.finish(ctx, p, id, step == PathStepRequest_COMMIT)
	default:
		err = reject(codes.InvalidArgument, Refusal_UNKNOWN, "the step is unknown")
	}
	if err != nil {
		return err
	}
	return stream.Send(&PathStepEvent{State: &PathState{Path: string(p.Choice()), Pending: p.changing(id)}})
}

func (h pathChangeServer) prepare(p Peer, req *PathStepRequest, stream stepStream) (Peer, error) {
	ctx := stream.Context()
	from := PathChoice(req.GetFrom())
	peer, err := parsePeerSide(req.GetSide(), p)
	if err == nil && (peer.path.auto() || peer.path == from) {
		err = errors.New("it names no new path")
	}
	if err = errors.Join(err, from.Check()); err != nil {
		return p, reject(codes.InvalidArgument, Refusal_UNKNOWN, "invalid cluster information: %s",
			nodelink.Sanitize(err.Error()))
	}
	key, err := linkKeyOf(peer.path, req.GetLinkKey())
	if err != nil {
		return p, err
	}
	own, err := h.paths.ownSide(ctx)
	if err != nil {
		return p, h.v.localFailure(err)
	}
	conflicts := changeObstacles(own, peer, from, peer.path)
	if declared := h.declared(ctx, p.Name()); !declared.allows(peer.path) {
		conflicts = append(conflicts, "its Peering has spec.path "+string(declared))
	}
	if len(conflicts) > 0 {
		return p, reject(codes.FailedPrecondition, Refusal_CONFLICT, "%s", strings.Join(conflicts, "; "))
	}
	change := PathChange{ID: req.GetId(), Expires: h.v.Now().Add(prepareLease).UTC()}
	var rejection error
	p, err = h.v.records.modify(ctx, p, func(p Peer) (Peer, error) {
		if p.Change != nil && !p.Change.Initiator {
			p = p.following(from) // the caller has ended its previous change
		}
		rejection = checkChangeable(p, h.v.Now())
		if rejection == nil && p.Choice() != from {
			rejection = errors.New("its record has another path, as after restoring an old backup: " +
				"disconnect and connect again")
		}
		return p.withChange(change, peer.route(peer.path, key)), rejection
	})
	if rejection != nil {
		return p, reject(codes.Aborted, Refusal_CONFLICT, "%s", rejection)
	}
	if err != nil {
		return p, h.failure(err)
	}
	return h.verify(p, 0, PhaseChecked, stream)
}

func (h pathChangeServer) try(p Peer, req *PathStepRequest, stream stepStream) (Peer, error) {
	if !p.changing(req.GetId()) {
		return p, h.failure(errChangeEnded)
	}
	rtt := time.Duration(min(max(req.GetRtt(), 0), maxChangeRTT.Milliseconds())) * time.Millisecond
	p, err := h.paths.advance(stream.Context(), p, PhaseChecked, PhaseTrial, h.v.Now().Add(trialLease(rtt)))
	if err != nil {
		return p, h.failure(err)
	}
	return h.verify(p, rtt, PhaseVerified, stream)
}

// verify runs the checks of a change's phase, and advances it if they pass.
func (h pathChangeServer) verify(p Peer, rtt time.Duration, next PathPhase, stream stepStream) (Peer, error) {
	ctx := stream.Context()
	var sending sync.Mutex
	send := func(e *PathStepEvent) {
		sending.Lock()
		defer sending.Unlock()
		_ = stream.Send(e) // if the client is gone, ctx is canceled
	}
	send(&PathStepEvent{Started: true})
	err := h.paths.verify(ctx, p, rtt, func(c Check) { send(&PathStepEvent{Check: checkMessage(c)}) })
	if err != nil {
		return p, reject(codes.FailedPrecondition, Refusal_UNKNOWN, "%s", nodelink.Sanitize(err.Error()))
	}
	if p, err = h.paths.advance(ctx, p, p.Change.Phase, next, p.Change.Expires); err != nil {
		return p, h.failure(err)
	}
	return p, nil
}

// finish ends a change. It commits only one that this cluster has verified. The state
// in the response shows the outcome, also if the change had already ended.
func (h pathChangeServer) finish(ctx context.Context, p Peer, id string, commit bool) (Peer, error) {
	// The request may remove the transit link that carries it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	now, err := h.paths.modifyChange(ctx, p, id, func(p Peer) Peer {
		return p.finished(commit && (p.Change.Phase == PhaseVerified || p.Change.Phase == PhaseCommitted))
	})
	switch {
	case errors.Is(err, errChangeEnded):
		stored, err := h.v.caller(ctx)
		return stored.Peer, err
	case err != nil:
		return p, h.failure(err)
	}
	h.v.Log.Info("a peer ended a path change", "peer", now.Name(), "path", now.Choice())
	return now, nil
}

func (h pathChangeServer) failure(err error) error {
	if errors.Is(err, errChangeEnded) {
		return reject(codes.Aborted, Refusal_UNKNOWN, "%s", err)
	}
	return h.v.localFailure(err)
}
