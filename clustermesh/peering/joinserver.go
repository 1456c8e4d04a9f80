package peering

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity/pki"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

// This file has the issuer's part of a connect: Look and Join.

const (
	// joinerProbeTimeout limits the issuer's probes during a Look.
	joinerProbeTimeout = 2 * time.Second
	joinerProbeTrips   = 2 // TCP and TLS
	// rollbackTimeout limits a rollback, which runs after the operation's context has
	// ended.
	rollbackTimeout = 3 * time.Second
)

// pendingCSRs holds this cluster's outstanding CSRs and their keys, by token ID.
// They are kept only in memory.
type pendingCSRs struct {
	mu   sync.Mutex
	keys map[string]pendingKey
}

type pendingKey struct {
	request, key []byte
	expires      time.Time
}

// request returns the CSR for a token, creating it on first use.
func (p *pendingCSRs) request(t tokens.Record, now time.Time) ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, k := range p.keys {
		if now.After(k.expires) {
			delete(p.keys, id)
		}
	}
	if k, ok := p.keys[t.ID]; ok {
		return k.request, nil
	}
	request, key, err := pki.NewRequest()
	if err != nil {
		return nil, err
	}
	if p.keys == nil {
		p.keys = map[string]pendingKey{}
	}
	p.keys[t.ID] = pendingKey{request, key, t.Expires}
	return request, nil
}

func (p *pendingCSRs) key(id string) (key []byte, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	k, ok := p.keys[id]
	return k.key, ok
}

func (p *pendingCSRs) drop(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.keys, id)
}

// authenticateJoiner validates the token and the joiner's description, and returns both
// sides.
func (v *server) authenticateJoiner(
	ctx context.Context, c *rpc.Credential, m *rpc.Side,
) (t presentedToken, local *localCluster, joiner, issuer preflight.Side, err error) {
	if m.GetProtocol() != preflight.Protocol {
		name := nodelink.Sanitize(m.GetCluster().GetName())
		return t, local, joiner, issuer, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_CONFLICT, "%s",
			preflight.ProtocolConflict(name, m.GetProtocol(), v.Self.Cluster, preflight.Protocol))
	}
	if t, err = v.authenticateToken(ctx, c, m.GetCluster().GetName()); err != nil {
		return t, local, joiner, issuer, err
	}
	if joiner, err = preflight.ParseSide(m); err != nil {
		return t, local, joiner, issuer, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN,
			"invalid cluster information: %s",
			nodelink.Sanitize(err.Error()))
	}
	if t.ForAuthority != nil && string(t.ForAuthority) != string(joiner.Authority[:]) {
		return t, local, joiner, issuer, rpc.Reject(codes.PermissionDenied, rpc.Refusal_TOKEN,
			"the token was issued to a cluster with another CA")
	}
	if local, err = v.node.describe(ctx); err == nil {
		issuer, err = local.side(ctx)
	}
	if err != nil {
		return t, local, joiner, issuer, v.localFailure(err)
	}
	if err := v.checkVersions(ctx, local, joiner); err != nil {
		return t, local, joiner, issuer, err
	}
	if t.For != "" && t.ForAuthority == nil { // an introduction
		if err := local.checkTakeover(ctx, issuer, joiner.Info.Name, joiner.Authority); err != nil {
			if errors.As(err, new(takeoverError)) {
				return t, local, joiner, issuer, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_CONFLICT, "%s", err)
			}
			return t, local, joiner, issuer, v.localFailure(err)
		}
	}
	if t.terms, err = v.termsOf(ctx, t, joiner.Info.Name); err != nil {
		return t, local, joiner, issuer, err
	}
	t.Isolated = t.Isolated || t.terms.Isolated
	joiner.Hub = t.Hub
	issuer.Hub = t.Hub
	return t, local, joiner, issuer, nil
}

// checkVersions returns the response to a joiner if either cluster runs an unsupported version.
func (v *server) checkVersions(ctx context.Context, local *localCluster, joiner preflight.Side) error {
	err := preflight.CheckVersion(joiner.Info)
	if err == nil {
		err = local.checkNodeVersions(ctx)
	}

	if err != nil {
		return v.localFailure(err)
	}
	return nil
}

// Look describes this cluster and any conflicts with the caller.
func (v *server) Look(ctx context.Context, req *rpc.LookRequest) (*rpc.LookResponse, error) {
	t, local, joiner, issuer, err := v.authenticateJoiner(ctx, req.GetToken(), req.GetJoiner())
	if err != nil {
		return nil, err
	}
	if t.Isolated {
		for i := range issuer.Peers {
			issuer.Peers[i].Introduced = false
		}
	}
	request, err := v.pending.request(t.Record, v.Now())
	if err != nil {
		return nil, v.localFailure(err)
	}
	planned, aliasConflicts, err := local.tryAliases(ctx, issuer, joiner, t.terms)
	if err != nil {
		return nil, v.localFailure(err)
	}
	resp := &rpc.LookResponse{
		Issuer: issuer.Message(), Request: request,
		Conflicts: append(preflight.Conflicts(joiner, issuer), aliasConflicts...),
		Isolated:  t.Isolated, AliasesPods: len(planned.Rejected) > 0,
	}
	resp.Conflicts = append(resp.Conflicts, unmetLimits(t, joiner, issuer)...)
	if req.GetProbe() {
		resp.Probes = v.probeJoiner(ctx, joiner)
	}
	resp.Clock = v.Now().UnixMilli()
	return resp, nil
}

// probeJoiner tries to reach the joiner's etcd or transit port from here.
func (v *server) probeJoiner(ctx context.Context, joiner preflight.Side) (results []*rpc.CheckResult) {
	p := v.network.ProberOfStranger(joiner.Info.Name, nodelink.CallerRTT(ctx))
	ctx, cancel := context.WithTimeout(ctx, rtt.Timeout(joinerProbeTimeout, p.RTT, joinerProbeTrips))
	defer cancel()
	report := func(c peercheck.Check) { results = append(results, rpc.CheckMessage(c)) }
	if joiner.Path.ByTransit() {
		_ = p.ProbeTransit(ctx, joiner.Exposure.Transit, report)
	} else {
		_ = p.ProbeStore(ctx, joiner.On(joiner.Path.Path()), report)
	}
	return results
}

// Join consumes the token, creates an etcd user for the joining cluster, and
// writes its peer record.
func (v *server) Join(ctx context.Context, req *rpc.JoinRequest) (*rpc.JoinResponse, error) {
	unlocked, err := v.awaitOtherMerge(ctx, req)
	if err != nil {
		return nil, err
	}
	t, local, joiner, issuer, err := v.authenticateJoiner(ctx, req.GetToken(), req.GetJoiner())
	if err != nil {
		return nil, err
	}
	all, code := mergeplan.WithoutMeshAdvice(preflight.Conflicts(joiner, issuer), joiner, issuer)
	if len(all) > 0 {
		conflict := rpc.WithCode(code, errors.New(strings.Join(all, "; ")))
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_CONFLICT, "%s", conflict)
	}
	key, ok := v.pending.key(t.ID)
	if !ok {
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_LOOK_AGAIN,
			"node %s has not seen this token: another node handled the earlier requests", v.Self.Node)
	}
	p, err := v.joinerRecord(local, joiner, req.GetCertificate(), key)
	if err != nil {
		return nil, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN,
			"the certificate issued for cluster %s is invalid: %s", v.Self.Cluster, nodelink.Sanitize(err.Error()))
	}
	p.Isolated = t.Isolated || req.GetIsolated()
	t.terms.Apply(&p)
	if err := v.records.CheckEnforceable(ctx, p.Scope); err != nil {
		return nil, v.localFailure(err)
	}
	linkKey, err := linkKeyOf(joiner.Path, req.GetLinkKey())
	if err != nil {
		return nil, err
	}
	p.SetRoute(joiner.Route(joiner.Path, linkKey))
	resp := &rpc.JoinResponse{Keys: local.Ring().Keys}
	if joiner.Leads {
		resp.Keys = req.GetKeys()
		if gossipkeys.Check(resp.Keys) != nil {
			return nil, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "the gossip keys are invalid")
		}
	}
	if err := v.chooseIDs(ctx, local, joiner, req.GetUsedIds(), &p, resp); err != nil {
		return nil, err
	}
	err = v.records.AsRoot(ctx, func(access peerstore.Administrator) error {
		resp.Certificate, err = v.admit(ctx, local, access, t, joiner, p, req.GetRequest(), unlocked)
		return err
	})
	if err != nil {
		return nil, v.joinFailed(ctx, req, joiner.Info.Name, err)
	}
	v.pending.drop(t.ID)
	if joiner.Leads {
		if err := v.adoptJoinerKeys(ctx, local, p.Name(), resp.Keys); err != nil {
			return nil, err
		}
	}
	if len(issuer.Exposure.Transit) > 0 || t.Hub != "" {
		guest := tokens.PutGuest(t.ID, req.GetToken().GetSecret(), t.Hub, v.Now().Add(tokens.GuestLinger))
		_ = v.Store.Put(ctx, guest.Key, guest.Value) // on failure, the guest expires with the token
	}
	v.Log.Info("a cluster is joining", "cluster", joiner.Info.Name, "token", t.ID, "from", nodelink.RemoteAddr(ctx))
	return resp, nil
}

// joinerRecord builds the record of a joiner that has signed a certificate for this
// cluster's key.
func (v *server) joinerRecord(local *localCluster, joiner preflight.Side, cert, key []byte) (records.Peer, error) {
	authority, err := pki.ParseAuthorityCert(joiner.AuthorityPEM)
	if err != nil {
		return records.Peer{}, err
	}
	leaf, err := records.CheckSigned(cert, authority, v.Self.Cluster, v.Now())
	if err != nil {
		return records.Peer{}, err
	}
	pair := pki.Pair{Cert: pki.EncodeCert(leaf), Key: key}
	if _, err := pair.TLS(); err != nil {
		return records.Peer{}, errors.New("it does not match the requested key")
	}
	return records.Peer{
		Cluster: joiner.Info, State: records.Joining, Since: v.Now(),
		Authority: string(joiner.AuthorityPEM), Cert: string(pair.Cert), Key: string(pair.Key),
		User:       pki.PeerUser(joiner.Info.Name),
		Restricted: joiner.Restricted, Access: local.newAccess(),
	}, nil
}

// admit creates the joiner's user and certificate. It writes the peer record
// and consumes the token in one transaction, so that a token is used if and
// only if there is a record. It rolls back on failure.
func (v *server) admit(
	ctx context.Context, local *localCluster, access peerstore.Administrator,
	t presentedToken, joiner preflight.Side, p records.Peer,
	request []byte, unlocked kvstore.Condition,
) (cert []byte, err error) {
	authority, err := v.keys.Authority(ctx)
	if err != nil {
		return nil, err
	}
	cert, err = authority.Sign(request, pki.Request{User: p.User}, v.Now())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", peerstore.ErrBadRequest, err)
	}
	var leaf *x509.Certificate
	if leaf, err = pki.ParseCert(cert); err != nil {
		return nil, err
	}
	p.UserExpires = leaf.NotAfter
	old, replaces, err := v.records.ToReplace(ctx, t.terms)
	if err != nil {
		return nil, err
	}
	if err := access.GrantRead(ctx, p.User, peerstore.ReadPrefix(p.Scope)); err != nil {
		return nil, fmt.Errorf("create user %s in the local etcd: %w", p.User, err)
	}
	used, use := t.MarkUsed(p.Name(), v.Now())
	err = local.writeWithAliases(ctx, &p, joiner, []kvstore.Condition{
		used, unlocked, {Key: records.PeerKey(p.Name()), Revision: old.Revision},
	}, use)
	after, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("write the record of peer %s: %w",
			p.Name(), err), access.Revoke(after, p.User))
	}
	v.tokens.PruneUsedBy(after, p.Name(), t.ID)
	if replaces {
		if err := access.Revoke(after, old.User); err != nil {
			v.Log.Error("failed to remove the etcd user of an earlier connection; remove it with etcdctl",
				"user", old.User, "error", err)
		}
	}
	return cert, nil
}

// joinFailed converts err into the response for the joiner. The usual cause is
// a concurrent join.
func (v *server) joinFailed(ctx context.Context, req *rpc.JoinRequest, cluster string, err error) error {
	if errors.Is(err, peerstore.ErrBadRequest) {
		return rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "%s", nodelink.Sanitize(err.Error()))
	}
	if errors.Is(err, errIDTaken) {
		return rpc.Reject(codes.Aborted, rpc.Refusal_LOOK_AGAIN, "%s", errIDTaken)
	}
	if conflict, ok := errors.AsType[aliasError](err); ok {
		return rpc.Reject(codes.FailedPrecondition, rpc.Refusal_CONFLICT, "%s", nodelink.Sanitize(conflict.Error()))
	}
	if errors.Is(err, etcd.ErrUnsafe) {
		v.Log.Error("cannot admit another cluster", "cluster", cluster, "error", err)
		return rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN,
			"it cannot accept peers until its etcd is upgraded: %s", nodelink.Sanitize(err.Error()))
	}
	if !errors.Is(err, kvstore.ErrConflict) {
		return v.localFailure(err)
	}
	if _, err := v.authenticateToken(ctx, req.GetToken(), cluster); err != nil {
		return err
	}
	// The joiner repeats Join once, which waits for a rotation's lock and checks everything again.
	return rpc.Reject(codes.Aborted, rpc.Refusal_LOOK_AGAIN,
		"another command is connecting cluster %s, or the mesh is rotating its gossip keys; try again", cluster)
}
