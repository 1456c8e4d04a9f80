package peering

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/connectlock"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/validate"
	"causeway/internal/wait/rtt"
)

// A cluster that joins another also joins its peers. The cluster connected to
// both introduces them: it obtains a token from one and passes it to the other,
// over mutually authenticated connections.

// introduction is the state of the connects that one peer brokers.
type introduction struct {
	*connector
	local *localCluster
	progress
	own preflight.Side
	// peer is the introducer.
	peer records.Peer
	// widen is as in ConnectOptions.
	widen bool
}

// agreeOnIntroductions isolates a connection unless both clusters consent, and says so if
// one of them does.
func (c *connect) agreeOnIntroductions(offered bool) {
	const nobody = "the connection introduces nobody, because "
	switch {
	case !c.requested || c.declared:
	case offered && !c.consents:
		c.notice(StagePreflight, nobody+"only the token of %s allows that: both sides must pass --introduce",
			c.token.Cluster)
	case c.consents && c.isolated:
		c.notice(StagePreflight, nobody+"it has a scope or a hub, or renews an isolated one")
	case c.consents && !offered:
		c.notice(StagePreflight, nobody+"the token of %s does not allow that: both sides must pass --introduce, "+
			"and set no scope", c.token.Cluster)
	}

	c.isolated = c.isolated || !offered
}

// connectPeers joins the introducer's peers.
func (by *introduction) connectPeers(ctx context.Context, peers []preflight.KnownPeer, lock *connectlock.Lock) error {
	var failed []string
	var errs []error
	for _, k := range peers {
		name := k.Info.Name
		if here, already := by.own.Peer(name); !k.Introduced || name == by.local.Self.Cluster ||
			(already && !here.Replaceable) {
			continue
		}
		err := lock.Refresh(ctx)
		if err == nil {
			one, cancel := context.WithTimeout(ctx, meetTimeout) // which ends before the lock does
			err = by.connectIntroduced(one, k)
			cancel()
		}
		if err != nil {
			by.report(Event{Stage: StageUndo, Peer: name, Text: nodelink.Sanitize(err.Error())})
			failed = append(failed, name)
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
		}
	}
	if len(errs) > 0 {
		return fmt.Errorf("connected with %s, but not with %w; run clustermesh connect again with a token from %s",
			by.peer.Name(), errors.Join(errs...), strings.Join(failed, " and from "))
	}
	return nil
}

// complete joins the peers of a connected cluster that an earlier connect has missed.
func (by *introduction) complete(ctx context.Context, introducer string, missing []string, lock *connectlock.Lock) error {
	stored, found, err := by.records.Get(ctx, introducer)
	if err != nil {
		return err
	}
	if !found || !stored.Introduces() {
		return fmt.Errorf("cluster %s is not connected, or is isolated, so it cannot introduce its peers", introducer)
	}
	by.peer = stored.Peer
	if by.own, err = by.local.side(ctx); err != nil {
		return err
	}

	var peers []preflight.KnownPeer
	for _, name := range missing {
		peers = append(peers, preflight.KnownPeer{Info: identity.ClusterInfo{Name: name}, Introduced: true})
	}
	by.done(by.peer, describePath(ctx, by.node, by.peer))
	return by.connectPeers(ctx, peers, lock)
}

// connectIntroduced skips a cluster that a decision on either side keeps apart. That
// is no failure, and a merge must not retry it.
func (by *introduction) connectIntroduced(ctx context.Context, k preflight.KnownPeer) error {
	err := by.tryIntroduced(ctx, k)
	if rpc.RefusalCode(err) != rpc.Refusal_NOT_INTRODUCED {
		return err
	}
	text := nodelink.Sanitize(fmt.Sprintf("not connected with %s: %s", k.Info.Name, err))
	by.report(Event{Stage: StagePreflight, Peer: k.Info.Name, Text: text, Notice: true})
	return nil
}

func (by *introduction) tryIntroduced(ctx context.Context, k preflight.KnownPeer) error {
	name := k.Info.Name
	var text string
	err := by.client.Call(ctx, by.peer, func(l *rpc.Link) error {
		// The introducer makes a request of its own, over an unknown distance.
		base := rtt.Timeout(joinTimeout, rtt.Max, rtt.Request)
		ctx, cancel := by.network.WithTimeout(ctx, by.peer.Name(), base, 2)
		defer cancel()
		resp, err := l.Introduce(ctx, &rpc.IntroduceRequest{To: name})
		text = resp.GetToken()
		return err
	})
	if err != nil {
		return err
	}
	t, err := tokens.Parse(text)
	if err != nil {
		return fmt.Errorf("the token obtained by cluster %s: %w", by.peer.Name(), err)
	}
	if t.Cluster != name {
		return fmt.Errorf("cluster %s obtained a token from cluster %s instead", by.peer.Name(), t.Cluster)
	}
	dialsOnly := len(t.Transit) == 0
	if dialsOnly && k.ByTransit && by.canInvite() {
		return by.invite(ctx, name)
	}
	c := by.newConnect(by.local, t, by.progress)
	c.widen = by.widen
	err = c.run(ctx)
	noPath, ok := errors.AsType[*preflight.NoPathError](err)
	switch {
	case !ok:
		return err
	case by.canInvite():
		c.notice(StagePreflight, "%s cannot be reached from here: asking it to dial this cluster's transit port", name)
		return by.invite(ctx, name)
	case !dialsOnly || (!k.ByTransit && !by.peer.ByTransit()):
		return err
	}
	// One of the clusters is behind NAT, so this follows from their setup and
	// is not a failure.
	why := fmt.Sprintf("neither it nor %s exposes a transit port: %s, and connect them with a token from that cluster",
		by.local.Self.Cluster, preflight.HowToExpose())
	if by.peer.ByTransit() && k.ByTransit {
		why += fmt.Sprintf(", or through %s with token create --via %[1]s", by.peer.Name())
	}
	by.local.Log.Info("an introduced cluster is unreachable", "cluster", name, "error", noPath.Err)
	c.notice(StagePreflight, "not connected with %s, which cannot be reached: %s", name, why)
	return nil
}

// authorizeIntroduction returns the caller's record and that of another peer, if the two
// may be introduced.
func (v *server) authorizeIntroduction(ctx context.Context, name string) (_, _ records.Peer, err error) {
	caller, err := v.privilegedCaller(ctx)
	if err != nil {
		return records.Peer{}, records.Peer{}, err
	}
	if err := validate.Name("cluster", name); err != nil {
		return records.Peer{}, records.Peer{}, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "%s", err)
	}
	to, found, err := v.records.Get(ctx, name)
	if err != nil {
		return records.Peer{}, records.Peer{}, v.localFailure(err)
	}
	if !found || !records.MayIntroduce(caller.Peer, to.Peer) {
		return records.Peer{}, records.Peer{}, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN,
			"cannot introduce cluster %s", name)
	}
	return caller.Peer, to.Peer, nil
}

// Introduce obtains a token from another peer on the caller's behalf.
func (v *server) Introduce(ctx context.Context, req *rpc.IntroduceRequest) (*rpc.IntroduceResponse, error) {
	caller, to, err := v.authorizeIntroduction(ctx, req.GetTo())
	if err != nil {
		return nil, err
	}
	text, err := requestToken(ctx, v.client, to, caller.Name())
	if err != nil {
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN, "failed to get a token from cluster %s: %s",
			to.Name(), err)
	}
	return &rpc.IntroduceResponse{Token: text}, nil
}

// requestToken asks a peer for a token for another cluster, and rejects a token
// that is not the peer's own.
func requestToken(ctx context.Context, c *peerclient.Client, to records.Peer, cluster string) (text string, err error) {
	ctx, cancel := c.Network.WithTimeout(ctx, to.Name(), requestTimeout, rtt.Request)
	defer cancel()
	err = c.Request(ctx, to, func(l *rpc.Link) error {
		resp, err := l.Invite(ctx, &rpc.InviteRequest{Cluster: cluster})
		text = resp.GetToken()
		return err
	})
	if err != nil {
		return "", err
	}
	return text, checkTokenOf(to, text)
}

// checkTokenOf rejects a token that is not the peer's own.
func checkTokenOf(p records.Peer, text string) error {
	t, err := tokens.Parse(text)
	if err != nil {
		return err
	}
	authority, err := pki.ParseCert([]byte(p.Authority))
	if err != nil {
		return err
	}
	if t.Cluster != p.Name() || t.Authority != pki.FingerprintOf(authority) {
		return fmt.Errorf("its token is from cluster %s, or from a different CA", t.Cluster)
	}
	return nil
}

// Invite creates a token for a cluster that a peer introduces.
func (v *server) Invite(ctx context.Context, req *rpc.InviteRequest) (*rpc.InviteResponse, error) {
	caller, err := v.privilegedCaller(ctx)
	if err != nil {
		return nil, err
	}
	if err := validate.Name("cluster", req.GetCluster()); err != nil {
		return nil, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "%s", err)
	}
	if !caller.Introduces() || req.GetCluster() == v.Self.Cluster ||
		req.GetCluster() == caller.Name() {
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN,
			"cluster %s is not allowed to introduce cluster %s", caller.Name(), req.GetCluster())
	}
	local, err := v.node.describe(ctx)
	if err != nil {
		return nil, v.localFailure(err)
	}
	t, err := local.createToken(ctx, v.tokens, tokens.Options{TTL: tokens.IntroductionTTL}, req.GetCluster())
	if err != nil {
		return nil, v.localFailure(err)
	}
	v.Log.Info("a peer is introducing a cluster", "peer", caller.Name(), "cluster", req.GetCluster(), "token", t)
	return &rpc.InviteResponse{Token: t.String()}, nil
}
