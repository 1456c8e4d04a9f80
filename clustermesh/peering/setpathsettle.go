package peering

import (
	"context"
	"errors"
	"fmt"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/internal/wait/hedge"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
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

var errChangeEnded = errors.New("the change has expired, or the clusters were disconnected")

// modify writes change's version of a connection's record, and retries if another
// write comes in between.
func (r *recordStore) modify(ctx context.Context, of Peer, change func(Peer) (Peer, error)) (Peer, error) {
	for {
		p, found, err := r.get(ctx, of.Name())
		if err == nil && (!found || p.Connection() != of.Connection()) {
			err = errChangeEnded
		}
		if err == nil {
			p.Peer, err = change(p.Peer)
		}
		if err == nil {
			err = checkPeer(p.Peer)
		}
		if err != nil {
			return Peer{}, err
		}
		if err := r.swap(ctx, p); !errors.Is(err, kvstore.ErrConflict) {
			return p.Peer, err
		}
	}
}

// modifyChange modifies a record if it still has the change with the given ID.
func (c *pathChanger) modifyChange(ctx context.Context, of Peer, id string, change func(Peer) Peer) (Peer, error) {
	return c.records.modify(ctx, of, func(p Peer) (Peer, error) {
		if !p.changing(id) {
			return p, errChangeEnded
		}
		return change(p), nil
	})
}

// advance moves a change that has not expired from one phase to the next.
func (c *pathChanger) advance(ctx context.Context, of Peer, from, to PathPhase, expires time.Time) (Peer, error) {
	return c.records.modify(ctx, of, func(p Peer) (Peer, error) {
		if !p.changing(of.Change.ID) || p.Change.Phase != from || p.Change.Expired(c.Now()) {
			return p, errChangeEnded
		}
		return p.advanced(to, expires), nil
	})
}

// follow ends a change as the peer has, unless the peer still has it.
func (c *pathChanger) follow(ctx context.Context, p Peer, theirs *PathState) error {
	if theirs.GetPending() {
		return nil
	}
	_, err := c.modifyChange(ctx, p, p.Change.ID, func(p Peer) Peer {
		return p.following(PathChoice(theirs.GetPath()))
	})
	if errors.Is(err, errChangeEnded) {
		return nil
	}
	return err
}

// settleExpired settles a peer's change if its time is up. It reports whether the
// record is free of a change that is still running.
func (c *pathChanger) settleExpired(ctx context.Context, name string) (idle bool, err error) {
	p, _, err := c.records.get(ctx, name)
	if err != nil || !p.Change.Expired(c.Now()) {
		return err == nil && p.Change == nil, err
	}
	return true, c.settle(ctx, p.Peer)
}

// settle ends an expired change.
func (c *pathChanger) settle(ctx context.Context, p Peer) error {
	req := &PathStepRequest{Id: p.Change.ID}
	switch {
	case p.Change.Initiator && p.Change.Phase == PhaseCommitted:
		req.Step = PathStepRequest_COMMIT
	case p.Change.Initiator:
		req.Step = PathStepRequest_ABORT
	}
	// This leaves a Relocate time to act without the peer's response.
	asking, cancel := c.client.network.withTimeout(ctx, p.Name(), locateTimeout, rtt.Request)
	defer cancel()
	state, err := c.stepOnEitherPath(asking, p, req)
	if err != nil {
		return errors.Join(err, c.settleAlone(ctx, p))
	}
	c.Log.Info("settling an interrupted path change", "peer", p.Name(), "theirs", nodelink.Sanitize(state.GetPath()))
	return c.follow(ctx, p, state)
}

// settleAlone covers a peer that has lost its etcd or CA holder during the commit, and
// may be on the other path. If no packets pass, this cluster switches once. It keeps
// the change, so that it follows the peer when that responds again.
func (c *pathChanger) settleAlone(ctx context.Context, p Peer) error {
	inDoubt := PhaseVerified
	next := PhaseCommitted
	if p.Change.Initiator {
		inDoubt = PhaseCommitted
		next = PhasePrepared
	}
	if p.Change.Phase != inDoubt || !p.Change.Expired(c.Now().Add(-mismatchSilence)) {
		return nil
	}
	if r, err := c.node.report(ctx, p.Name()); err != nil || (r.Last >= 0 && r.Last < mismatchSilence) {
		return err
	}
	c.Log.Warn("a peer is silent after an interrupted path change; trying the other path", "peer", p.Name())
	_, err := c.modifyChange(ctx, p, p.Change.ID, func(p Peer) Peer {
		if p.Change.Phase != inDoubt { // another agent was first
			return p
		}
		return p.swapped(next)
	})
	return err
}

// stepOnEitherPath sends an idempotent step over both paths of a change.
func (c *pathChanger) stepOnEitherPath(ctx context.Context, p Peer, req *PathStepRequest) (*PathState, error) {
	routes := []Peer{p}
	if other := p.swapped(p.Change.Phase); other.Path != p.Path {
		routes = append(routes, other)
	}
	type result struct {
		state *PathState
		err   error
	}
	results, ok := hedge.First(ctx, routes, func(ctx context.Context, p Peer) (r result, ok bool) {
		r.err = c.client.call(ctx, p, func(l *link) (err error) {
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
	ctx context.Context, l *link, req *PathStepRequest, report func(Check), started func(),
) (*PathState, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := NewPathChangesClient(l.GRPC).Step(ctx, req)
	for err == nil {
		var event *PathStepEvent
		event, err = stream.Recv()
		switch {
		case event.GetStarted() && started != nil:
			started()
			started = nil
		case event.GetCheck() != nil && report != nil:
			report(parseCheck(event.GetCheck(), l.Cluster, c.Self.Cluster))
		case event.GetState() != nil && started != nil:
			return nil, fmt.Errorf("cluster %s ended a step without starting it", l.Cluster)
		case event.GetState() != nil:
			return event.GetState(), nil
		}
	}
	return nil, fromPeer(l.Cluster, err)
}
