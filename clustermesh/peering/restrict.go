package peering

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/identity/pki"
	"causeway/internal/wait/rtt"
)

// Access is the access that a peer grants to this cluster's certificate, which
// every node has. A record with any value but AccessRead has yet to be restricted.
type Access string

// AccessRead means that the certificate can only read.
const AccessRead Access = "read"

// newAccess returns the Access of a new connection.
func (l *localCluster) newAccess() Access {
	if l.restricted {
		return AccessRead
	}
	return ""
}

// controlServer serves the calls that always need a proof.
type controlServer struct {
	UnimplementedControlServer
	v *server
}

// Restrict limits the caller's user to reading, and replaces it on request. It
// accepts a replaced user, whose holder may have missed the response.
func (c controlServer) Restrict(ctx context.Context, req *RestrictRequest) (*RestrictResponse, error) {
	v := c.v
	p, err := v.connectionOf(ctx)
	if err == nil {
		err = v.checkProof(ctx, p.Peer)
	}
	if err != nil {
		return nil, err
	}
	var cert []byte
	switch {
	case len(req.GetRequest()) > 0:
		cert, err = v.records.replaceUser(ctx, p, req.GetRequest(), joinTimeout)
	case !p.Restricted:
		err = v.records.update(ctx, p.Peer, func(p *Peer) { p.Restricted = true })
	}
	if errors.Is(err, errBadRequest) {
		return nil, reject(codes.InvalidArgument, Refusal_UNKNOWN, "%s", nodelink.Sanitize(err.Error()))
	}
	if err != nil {
		return nil, v.localFailure(err)
	}
	return &RestrictResponse{Certificate: cert}, nil
}

// replaceUser gives a peer a new user. The old one goes first, so that a failure
// never leaves a user that no record names.
func (r *recordStore) replaceUser(
	ctx context.Context, p storedPeer, request []byte, timeout time.Duration,
) (cert []byte, err error) {
	authority, err := r.authority(ctx)
	if err != nil {
		return nil, err
	}
	old := p.User
	user := pki.PeerUser(p.Name())
	if cert, err = authority.Sign(request, pki.Request{User: user}, r.Now()); err != nil {
		return nil, fmt.Errorf("%w: %w", errBadRequest, err)
	}
	leaf, err := pki.ParseCert(cert)
	if err != nil {
		return nil, err
	}
	p.FirstUser = p.Connection()
	p.User = user
	p.UserExpires = leaf.NotAfter
	p.Restricted = true
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	err = r.administer(ctx, func(access Administrator) error {
		if err := access.Revoke(ctx, old); err != nil {
			return err
		}
		err := access.GrantRead(ctx, user, readPrefix(p.Scope))
		if err == nil {
			err = r.swap(ctx, p)
		}
		if err != nil {
			return errors.Join(err, access.Revoke(ctx, user))
		}
		return nil
	})
	if err == nil {
		r.Log.Info("replaced a peer's user at its request", "cluster", p.Name(), "user", user)
	}
	return cert, err
}

// restrictTimeout is the delay that a dead nearby peer adds to a revocation.
const restrictTimeout = 6 * time.Second

// restrict asks a peer to limit this cluster's certificate to reading, and to
// replace it if a revoked node knows it. The caller holds upkeepKey.
func (h *Holder) restrict(ctx context.Context, p Peer) error {
	if p.Change != nil && !p.Exposed.IsZero() {
		// The node may know the link key of the other path, which cannot be replaced yet.
		return cmp.Or(h.restrictUser(ctx, p, false), errors.New("a path change must finish first"))
	}
	if p.Transit == nil || p.Exposed.IsZero() {
		return h.restrictUser(ctx, p, true)
	}
	// The node also knows the link key, so the record stays exposed until both
	// are replaced.
	if err := h.restrictUser(ctx, p, false); err != nil {
		return err
	}
	now, found, err := h.records.get(ctx, p.Name())
	if err != nil || !found || now.Transit == nil {
		return err
	}
	if err := h.rekey(ctx, now.Peer); err != nil {
		return err
	}
	return h.records.update(ctx, p, func(now *Peer) { now.clearExposed(p.Exposed) })
}

// clearExposed does nothing if another node was revoked after since.
func (p *Peer) clearExposed(since time.Time) {
	if p.Exposed.Equal(since) {
		p.Exposed = time.Time{}
	}
}

func (h *Holder) restrictUser(ctx context.Context, p Peer, last bool) error {
	ctx, cancel := h.network.withTimeout(ctx, p.Name(), restrictTimeout, rtt.Request)
	defer cancel()
	var request, key []byte
	var err error
	if !p.Exposed.IsZero() {
		if request, key, err = pki.NewRequest(); err != nil {
			return err
		}
	}
	var resp *RestrictResponse
	err = h.client.request(ctx, p, func(l *link) (err error) {
		resp, err = NewControlClient(l.GRPC).Restrict(ctx, &RestrictRequest{Request: request})
		return err
	})
	switch {
	case errors.Is(err, ErrLeft):
		return nil // it has deleted the user
	case err != nil:
		return err
	case request == nil:
		return h.markRestricted(ctx, p)
	}
	pair, err := p.issued(resp.GetCertificate(), key, h.Self.Cluster, h.Now())
	if err != nil {
		return fmt.Errorf("the new certificate from cluster %s is invalid: %w", p.Name(), err)
	}
	err = h.records.update(ctx, p, func(now *Peer) {
		now.Cert = string(pair.Cert)
		now.Key = string(pair.Key)
		now.Access = AccessRead
		if last {
			now.clearExposed(p.Exposed)
		}
	})
	if err == nil {
		h.Log.Info("replaced this cluster's user at a peer", "peer", p.Name())
	}
	return err
}

func (h *Holder) markRestricted(ctx context.Context, p Peer) error {
	if p.Access == AccessRead && p.Seal == sealOf(h.cfg.Authority, p) {
		return nil
	}
	return h.records.update(ctx, p, func(p *Peer) { p.Access = AccessRead })
}

// check asks a peer that has rejected an agent. If the peer has left, request records
// it. If the record has a replaced user, as after a restore, it gets a new one.
func (h *Holder) check(ctx context.Context, of Peer) error {
	// The lock keeps a replacement in progress from looking like a lost one.
	return h.locked(ctx, func() error {
		p, found, err := h.records.get(ctx, of.Name())
		if err != nil || !found || p.State == Left {
			return err
		}
		err = h.client.request(ctx, p.Peer, func(l *link) error {
			_, err := l.Report(ctx, &ReportRequest{})
			return err
		})
		switch {
		case reasonIn(err) == Refusal_REPLACED:
			return h.records.update(ctx, p.Peer, func(p *Peer) { p.Exposed = h.Now() })
		case errors.Is(err, ErrLeft):
			return nil
		}
		return err
	})
}
