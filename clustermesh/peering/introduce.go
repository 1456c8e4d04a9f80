package peering

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"

	"causeway/identity"
	"causeway/identity/pki"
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
	own side
	// peer is the introducer.
	peer Peer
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
func (by *introduction) connectPeers(ctx context.Context, peers []knownPeer, lock *connectLock) error {
	var failed []string
	var errs []error
	for _, k := range peers {
		name := k.info.Name
		if here, already := by.own.peer(name); !k.introduced || name == by.local.Self.Cluster ||
			(already && !here.replaceable) {
			continue
		}
		err := lock.refresh(ctx)
		if err == nil {
			one, cancel := context.WithTimeout(ctx, meetTimeout) // which ends before the lock does
			err = by.connectIntroduced(one, k)
			cancel()
		}
		if err != nil {
			by.report(Event{Stage: StageUndo, Peer: name, Text: sanitize(err.Error())})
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
func (by *introduction) complete(ctx context.Context, introducer string, missing []string, lock *connectLock) error {
	stored, found, err := by.records.get(ctx, introducer)
	if err != nil {
		return err
	}
	if !found || !stored.introduces() {
		return fmt.Errorf("cluster %s is not connected, or is isolated, so it cannot introduce its peers", introducer)
	}
	by.peer = stored.Peer
	if by.own, err = by.local.side(ctx); err != nil {
		return err
	}

	var peers []knownPeer
	for _, name := range missing {
		peers = append(peers, knownPeer{info: identity.ClusterInfo{Name: name}, introduced: true})
	}
	by.done(by.peer, describePath(ctx, by.node, by.peer))
	return by.connectPeers(ctx, peers, lock)
}

// connectIntroduced skips a cluster that a decision on either side keeps apart. That
// is no failure, and a merge must not retry it.
func (by *introduction) connectIntroduced(ctx context.Context, k knownPeer) error {
	err := by.tryIntroduced(ctx, k)
	if refusalCode(err) != Refusal_NOT_INTRODUCED {
		return err
	}
	text := sanitize(fmt.Sprintf("not connected with %s: %s", k.info.Name, err))
	by.report(Event{Stage: StagePreflight, Peer: k.info.Name, Text: text, Notice: true})
	return nil
}

func (by *introduction) tryIntroduced(ctx context.Context, k knownPeer) error {
	name := k.info.Name
	var text string
	err := by.client.call(ctx, by.peer, func(l *link) error {
		// The introducer makes a request of its own, over an unknown distance.
		base := rtt.Timeout(joinTimeout, rtt.Max, rtt.Request)
		ctx, cancel := by.network.withTimeout(ctx, by.peer.Name(), base, 2)
		defer cancel()
		resp, err := l.Introduce(ctx, &IntroduceRequest{To: name})
		text = resp.GetToken()
		return err
	})
	if err != nil {
		return err
	}
	t, err := ParseToken(text)
	if err != nil {
		return fmt.Errorf("the token obtained by cluster %s: %w", by.peer.Name(), err)
	}
	if t.Cluster != name {
		return fmt.Errorf("cluster %s obtained a token from cluster %s instead", by.peer.Name(), t.Cluster)
	}
	dialsOnly := len(t.Transit) == 0
	if dialsOnly && k.byTransit && by.canInvite() {
		return by.invite(ctx, name)
	}
	c := by.newConnect(by.local, t, by.progress)
	c.widen = by.widen
	err = c.run(ctx)
	noPath, ok := errors.AsType[*NoPathError](err)
	switch {
	case !ok:
		return err
	case by.canInvite():
		c.notice(StagePreflight, "%s cannot be reached from here: asking it to dial this cluster's transit port", name)
		return by.invite(ctx, name)
	case !dialsOnly || (!k.byTransit && !by.peer.ByTransit()):
		return err
	}
	// One of the clusters is behind NAT, so this follows from their setup and
	// is not a failure.
	why := fmt.Sprintf("neither it nor %s exposes a transit port: %s, and connect them with a token from that cluster",
		by.local.Self.Cluster, howToExpose())
	if by.peer.ByTransit() && k.byTransit {
		why += fmt.Sprintf(", or through %s with token create --via %[1]s", by.peer.Name())
	}
	by.local.Log.Info("an introduced cluster is unreachable", "cluster", name, "error", noPath.Err)
	c.notice(StagePreflight, "not connected with %s, which cannot be reached: %s", name, why)
	return nil
}

// authorizeIntroduction returns the caller's record and that of another peer, if the two
// may be introduced.
func (v *server) authorizeIntroduction(ctx context.Context, name string) (_, _ Peer, err error) {
	caller, err := v.privilegedCaller(ctx)
	if err != nil {
		return Peer{}, Peer{}, err
	}
	if err := checkClusterName(name); err != nil {
		return Peer{}, Peer{}, reject(codes.InvalidArgument, Refusal_UNKNOWN, "%s", err)
	}
	to, found, err := v.records.get(ctx, name)
	if err != nil {
		return Peer{}, Peer{}, v.localFailure(err)
	}
	if !found || !mayIntroduce(caller.Peer, to.Peer) {
		return Peer{}, Peer{}, reject(codes.FailedPrecondition, Refusal_UNKNOWN, "cannot introduce cluster %s", name)
	}
	return caller.Peer, to.Peer, nil
}

func mayIntroduce(a, b Peer) bool {
	return a.Name() != b.Name() && a.introduces() && b.introduces()
}

// Introduce obtains a token from another peer on the caller's behalf.
func (v *server) Introduce(ctx context.Context, req *IntroduceRequest) (*IntroduceResponse, error) {
	caller, to, err := v.authorizeIntroduction(ctx, req.GetTo())
	if err != nil {
		return nil, err
	}
	text, err := v.client.requestToken(ctx, to, caller.Name())
	if err != nil {
		return nil, reject(codes.FailedPrecondition, Refusal_UNKNOWN, "failed to get a token from cluster %s: %s",
			to.Name(), err)
	}
	return &IntroduceResponse{Token: text}, nil
}

// requestToken asks a peer for a token for another cluster, and rejects a token
// that is not the peer's own.
func (c *peerClient) requestToken(ctx context.Context, to Peer, cluster string) (text string, err error) {
	ctx, cancel := c.network.withTimeout(ctx, to.Name(), requestTimeout, rtt.Request)
	defer cancel()
	err = c.request(ctx, to, func(l *link) error {
		resp, err := l.Invite(ctx, &InviteRequest{Cluster: cluster})
		text = resp.GetToken()
		return err
	})
	if err != nil {
		return "", err
	}
	return text, checkTokenOf(to, text)
}

// checkTokenOf rejects a token that is not the peer's own.
func checkTokenOf(p Peer, text string) error {
	t, err := ParseToken(text)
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
func (v *server) Invite(ctx context.Context, req *InviteRequest) (*InviteResponse, error) {
	caller, err := v.privilegedCaller(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkClusterName(req.GetCluster()); err != nil {
		return nil, reject(codes.InvalidArgument, Refusal_UNKNOWN, "%s", err)
	}
	if !caller.introduces() || req.GetCluster() == v.Self.Cluster ||
		req.GetCluster() == caller.Name() {
		return nil, reject(codes.FailedPrecondition, Refusal_UNKNOWN,
			"cluster %s is not allowed to introduce cluster %s", caller.Name(), req.GetCluster())
	}
	local, err := v.node.describe(ctx)
	if err != nil {
		return nil, v.localFailure(err)
	}
	t, err := v.tokens.create(ctx, local, TokenOptions{TTL: introductionTTL}, req.GetCluster())
	if err != nil {
		return nil, v.localFailure(err)
	}
	v.Log.Info("a peer is introducing a cluster", "peer", caller.Name(), "cluster", req.GetCluster(), "token", t)
	return &InviteResponse{Token: t.String()}, nil
}
