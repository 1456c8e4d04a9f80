package peering

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/connectlock"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
)

// A cluster that only dials out must be the one that uses a token. These calls let
// an introduction run in that cluster, and bring its result back to the user.

// meetTimeout bounds a connect at another cluster's request. It is below records.JoiningTTL,
// after which the connect lock expires.
const meetTimeout = 100 * time.Second

type meetStream = grpc.ServerStreamingServer[rpc.MeetEvent]

// meet runs connects on a peer's behalf, and sends their notices and results.
func (h pathsServer) meet(
	stream meetStream, connects int, run func(context.Context, *introduction, *connectlock.Lock) error,
) error {
	ctx, cancel := context.WithTimeout(stream.Context(), time.Duration(connects)*meetTimeout)
	defer cancel()
	caller, err := h.v.privilegedCaller(ctx)
	if err != nil {
		return err
	}
	if !caller.Introduces() {
		return rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN, "cluster %s is not allowed to introduce clusters",
			caller.Name())
	}
	local, err := h.v.node.describe(ctx)
	if err != nil {
		return h.v.localFailure(err)
	}
	lock, err := connectlock.Acquire(ctx, &local.Env)
	if err != nil {
		return rpc.Reject(codes.Aborted, rpc.Refusal_UNKNOWN, "%s", err)
	}
	defer lock.Release(ctx)
	var sending sync.Mutex
	report := func(e Event) {
		if e.Notice || e.Stage == StageDone {
			sending.Lock()
			defer sending.Unlock()
			_ = stream.Send(&rpc.MeetEvent{Text: e.Text}) // if the client is gone, ctx is canceled
		}
	}
	by := &introduction{
		connector: h.v.connector, local: local, progress: progress{report, time.Now()}, peer: caller.Peer,
	}
	if by.own, err = local.side(ctx); err != nil {
		return h.v.localFailure(err)
	}
	if err := run(ctx, by, lock); err != nil {
		return rpc.Reject(codes.Aborted, rpc.Refusal_UNKNOWN, "%s", err)
	}
	return nil
}

// Meet connects to the cluster of a token.
func (h pathsServer) Meet(req *rpc.MeetRequest, stream meetStream) error {
	return h.meet(stream, 1, func(ctx context.Context, by *introduction, _ *connectlock.Lock) error {
		t, err := tokens.Parse(req.GetToken())
		if err != nil {
			return err
		}
		by.local.Log.Info("a peer is introducing a cluster", "peer", by.peer.Name(), "cluster", t.Cluster, "token", t)
		return by.newConnect(by.local, t, by.progress).run(ctx)
	})
}

// MeetPeers connects to the peers of a caller that has led its connect.
func (h pathsServer) MeetPeers(req *rpc.MeetPeersRequest, stream meetStream) error {
	connects := min(max(len(req.GetPeers()), 1), records.MaxPeers) // each renews the lock
	return h.meet(stream, connects, func(ctx context.Context, by *introduction, lock *connectlock.Lock) error {
		var peers []preflight.KnownPeer
		for _, m := range req.GetPeers()[:min(len(req.GetPeers()), records.MaxPeers)] {
			k, err := preflight.ParseKnown(m)
			if err != nil {
				return err
			}
			peers = append(peers, k)
		}
		by.introduceVia(ctx, req.GetVia())
		return by.connectPeers(ctx, peers, lock)
	})
}

// Forward asks another peer to use the caller's token.
func (h pathsServer) Forward(req *rpc.ForwardRequest, stream meetStream) error {
	ctx, cancel := context.WithTimeout(stream.Context(), meetTimeout)
	defer cancel()
	caller, to, err := h.v.authorizeIntroduction(ctx, req.GetTo())
	if err != nil {
		return err
	}
	if err := checkTokenOf(caller, req.GetToken()); err != nil {
		return rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "%s", err)
	}
	err = h.v.client.Request(ctx, to, func(l *rpc.Link) error {
		events, err := rpc.NewPathsClient(l.GRPC).Meet(ctx, &rpc.MeetRequest{Token: req.GetToken()})
		return receiveMeet(events, err, func(text string) { _ = stream.Send(&rpc.MeetEvent{Text: text}) })
	})
	if err != nil {
		return rpc.Reject(codes.Aborted, rpc.Refusal_UNKNOWN, "%s", err)
	}
	return nil
}

// maxMeetEvents limits the output that a peer can send to the user's terminal.
const maxMeetEvents = 16 * records.MaxPeers

func receiveMeet(events grpc.ServerStreamingClient[rpc.MeetEvent], err error, show func(string)) error {
	for n := 0; err == nil; n++ {
		var e *rpc.MeetEvent
		e, err = events.Recv()
		if err == nil && n < maxMeetEvents {
			show(nodelink.Sanitize(e.GetText()))
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// relayed returns a function that shows the events of a connect in another cluster.
func (by *introduction) relayed(cluster string) func(string) {
	return func(text string) {
		by.report(Event{Stage: StageVerify, Peer: cluster, Text: fmt.Sprintf("in %s: %s", cluster, text), Notice: true})
	}
}

// invite asks a peer of the introducer to connect to this cluster.
func (by *introduction) invite(ctx context.Context, name string) error {
	t, err := by.local.createToken(ctx, by.tokens, tokens.Options{TTL: tokens.IntroductionTTL, Widen: by.widen}, name)
	if err != nil {
		return err
	}
	err = by.client.Call(ctx, by.peer, func(l *rpc.Link) error {
		events, err := rpc.NewPathsClient(l.GRPC).Forward(ctx, &rpc.ForwardRequest{To: name, Token: t.String()})
		return receiveMeet(events, err, by.relayed(name))
	})
	if err != nil {
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
		defer cancel()
		_ = by.tokens.Delete(cleanup, t.ID) // on failure, the token expires
		return err
	}
	p, found, err := by.records.Get(ctx, name)
	if err == nil && (!found || p.State != records.Connected) {
		err = fmt.Errorf("cluster %s reported success, but %s has not connected", by.peer.Name(), name)
	}
	if err == nil {
		by.done(p.Peer, describePath(ctx, by.node, p.Peer))
	}
	return err
}

// introduceOwnPeers asks the issuer to connect to the peers of a joiner that
// leads.
func (by *introduction) introduceOwnPeers(ctx context.Context) error {
	req := &rpc.MeetPeersRequest{}
	for _, k := range by.own.Peers {
		if k.Introduced && k.Info.Name != by.peer.Name() {
			req.Peers = append(req.Peers, k.Message())
		}
	}
	if len(req.Peers) == 0 {
		return nil
	}
	err := by.client.Call(ctx, by.peer, func(l *rpc.Link) error {
		events, err := rpc.NewPathsClient(l.GRPC).MeetPeers(ctx, req)
		return receiveMeet(events, err, by.relayed(by.peer.Name()))
	})
	if err != nil {
		return fmt.Errorf("connected with %s, but it is not connected with all of this cluster's peers: %w",
			by.peer.Name(), err)
	}
	return nil
}

// canInvite reports whether the introducer can ask its peers to dial this cluster.
func (by *introduction) canInvite() bool { return len(by.own.Exposure.Transit) > 0 }
