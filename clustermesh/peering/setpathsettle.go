package peering

import (
	"context"
	"errors"
	"fmt"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/locate"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait/hedge"
	"causeway/internal/wait/rtt"
)

// Writing a path change to a record, and settling one that was interrupted. One rule
// makes the clusters agree: a cluster that still has the change follows the one that
// no longer has it. If both have it, the initiator ends it at the responder.

const (
	// stepTimeout limits a request that runs no checks, including its connection, at
	// any distance.
	stepTimeout = 15 * time.Second
	// mismatchSilence is how long probes must fail, after a change has expired, to
	// suggest that the clusters are on different paths.
	mismatchSilence = 5 * time.Second
)

// modifyChange modifies a record if it still has the change with the given ID.
func (c *pathChanger) modifyChange(
	ctx context.Context, of records.Peer, id string, change func(records.Peer) records.Peer,
) (records.Peer, error) {
	return c.records.Modify(ctx, of, func(p records.Peer) (records.Peer, error) {
		if !p.Changing(id) {
			return p, peerstore.ErrChangeEnded
		}
		return change(p), nil
	})
}

// advance moves a change that has not expired from one phase to the next.
func (c *pathChanger) advance(
	ctx context.Context, of records.Peer, from, to records.PathPhase, expires time.Time,
) (records.Peer, error) {
	return c.records.Modify(ctx, of, func(p records.Peer) (records.Peer, error) {
		if !p.Changing(of.Change.ID) || p.Change.Phase != from || p.Change.Expired(c.Now()) {
			return p, peerstore.ErrChangeEnded
		}
		return p.Advanced(to, expires), nil
	})
}

// follow ends a change as the peer has, unless the peer still has it.
func (c *pathChanger) follow(ctx context.Context, p records.Peer, theirs *rpc.PathState) error {
	if theirs.GetPending() {
		return nil
	}
	_, err := c.modifyChange(ctx, p, p.Change.ID, func(p records.Peer) records.Peer {
		return p.Following(records.PathChoice(theirs.GetPath()))
	})
	if errors.Is(err, peerstore.ErrChangeEnded) {
		return nil
	}
	return err
}

// settleExpired settles a peer's change if its time is up. It reports whether the
// record is free of a change that is still running.
func (c *pathChanger) settleExpired(ctx context.Context, name string) (idle bool, err error) {
	p, _, err := c.records.Get(ctx, name)
	if err != nil || !p.Change.Expired(c.Now()) {
		return err == nil && p.Change == nil, err
	}
	return true, c.settle(ctx, p.Peer)
}

// settle ends an expired change.
func (c *pathChanger) settle(ctx context.Context, p records.Peer) error {
	req := &rpc.PathStepRequest{Id: p.Change.ID}
	switch {
	case p.Change.Initiator && p.Change.Phase == records.PhaseCommitted:
		req.Step = rpc.PathStepRequest_COMMIT
	case p.Change.Initiator:
		req.Step = rpc.PathStepRequest_ABORT
	}
	// This leaves a Relocate time to act without the peer's response.
	asking, cancel := c.client.Network.WithTimeout(ctx, p.Name(), locate.Timeout, rtt.Request)
	defer cancel()
	state, err := c.stepOnEitherPath(asking, p, req)
	if err != nil {
		return errors.Join(err, c.settleAlone(ctx, p))
	}
	c.Log.Info("settling an interrupted path change", "peer", p.Name(), "theirs", nodelink.Sanitize(state.GetPath()))
	return c.follow(ctx, p, state)
}

// settleAlone covers a peer that has lost its etcd or CA holder during the commit, and may
// be on the other path. If no packets pass, this cluster switches once. It keeps the
// change, so that it follows the peer when that responds again. A committed initiator thus
// returns to the old path, and a verified responder takes the new one.
func (c *pathChanger) settleAlone(ctx context.Context, p records.Peer) error {
	inDoubt := records.PhaseVerified
	next := records.PhaseCommitted
	if p.Change.Initiator {
		inDoubt = records.PhaseCommitted
		next = records.PhasePrepared
	}
	if p.Change.Phase != inDoubt || !p.Change.Expired(c.Now().Add(-mismatchSilence)) {
		return nil
	}
	if r, err := c.node.report(ctx, p.Name()); err != nil || (r.Last >= 0 && r.Last < mismatchSilence) {
		return err
	}
	c.Log.Warn("a peer is silent after an interrupted path change; trying the other path", "peer", p.Name())
	_, err := c.modifyChange(ctx, p, p.Change.ID, func(p records.Peer) records.Peer {
		if p.Change.Phase != inDoubt { // another agent was first
			return p
		}
		return p.Swapped(next)
	})
	return err
}

// stepOnEitherPath sends an idempotent step over both paths of a change.
func (c *pathChanger) stepOnEitherPath(
	ctx context.Context, p records.Peer, req *rpc.PathStepRequest,
) (*rpc.PathState, error) {
	routes := []records.Peer{p}
	if other := p.Swapped(p.Change.Phase); other.Path != p.Path {
		routes = append(routes, other)
	}
	type result struct {
		state *rpc.PathState
		err   error
	}
	results, ok := hedge.First(ctx, routes, func(ctx context.Context, p records.Peer) (r result, ok bool) {
		r.err = c.client.Call(ctx, p, func(l *rpc.Link) (err error) {
			r.state, err = c.step(ctx, l, req, nil, nil)
			return err
		})
		return r, r.err == nil
	}, nil)
	if ok {
		return results[len(results)-1].state, nil
	}
	var failures []error
	for _, r := range results {
		failures = append(failures, r.err)
	}
	return nil, nodelink.JoinErrors(failures)
}

// step sends a step, and returns the peer's state after it. started is called once
// the peer has begun its checks. It and report are nil for a step without checks.
func (c *pathChanger) step(
	ctx context.Context, l *rpc.Link, req *rpc.PathStepRequest, report func(peercheck.Check), started func(),
) (*rpc.PathState, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := rpc.NewPathChangesClient(l.GRPC).Step(ctx, req)
	for err == nil {
		var event *rpc.PathStepEvent
		event, err = stream.Recv()
		switch {
		case event.GetStarted() && started != nil:
			started()
			started = nil
		case event.GetCheck() != nil && report != nil:
			report(rpc.ParseCheck(event.GetCheck(), l.Cluster, c.Self.Cluster))
		case event.GetState() != nil && started != nil:
			return nil, fmt.Errorf("cluster %s ended a step without starting it", l.Cluster)
		case event.GetState() != nil:
			return event.GetState(), nil
		}
	}
	return nil, rpc.FromPeer(l.Cluster, err)
}
