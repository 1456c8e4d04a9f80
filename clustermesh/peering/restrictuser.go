package peering

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/wait/rtt"
)

// newAccess returns the Access of a new connection.
func (l *localCluster) newAccess() records.Access {
	if l.restricted {
		return records.AccessRead
	}
	return ""
}

// controlServer serves the calls that always need a proof.
type controlServer struct {
	rpc.UnimplementedControlServer
	v *server
}

// Restrict limits the caller's user to reading, and replaces it on request. It
// accepts a replaced user, whose holder may have missed the response.
func (c controlServer) Restrict(ctx context.Context, req *rpc.RestrictRequest) (*rpc.RestrictResponse, error) {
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
		cert, err = v.records.ReplaceUser(ctx, p, req.GetRequest(), joinTimeout)
	case !p.Restricted:
		err = v.records.Update(ctx, p.Peer, func(p *records.Peer) { p.Restricted = true })
	}
	if errors.Is(err, peerstore.ErrBadRequest) {
		return nil, rpc.Reject(codes.InvalidArgument, rpc.Refusal_UNKNOWN, "%s", nodelink.Sanitize(err.Error()))
	}
	if err != nil {
		return nil, v.localFailure(err)
	}
	return &rpc.RestrictResponse{Certificate: cert}, nil
}

// restrictTimeout is the delay that a dead nearby peer adds to a revocation.
const restrictTimeout = 6 * time.Second

// restrict asks a peer to limit this cluster's certificate to reading, and to
// replace it if a revoked node knows it. The caller holds upkeepKey.
func (h *Holder) restrict(ctx context.Context, p records.Peer) error {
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
	now, found, err := h.records.Get(ctx, p.Name())
	if err != nil || !found || now.Transit == nil {
		return err
	}
	if err := h.rekey(ctx, now.Peer); err != nil {
		return err
	}
	return h.records.Update(ctx, p, func(now *records.Peer) { now.ClearExposed(p.Exposed) })
}

func (h *Holder) restrictUser(ctx context.Context, p records.Peer, last bool) error {
	ctx, cancel := h.network.WithTimeout(ctx, p.Name(), restrictTimeout, rtt.Request)
	defer cancel()
	var request, key []byte
	var err error
	if !p.Exposed.IsZero() {
		if request, key, err = pki.NewRequest(); err != nil {
			return err
		}
	}
	var resp *rpc.RestrictResponse
	err = h.client.Request(ctx, p, func(l *rpc.Link) (err error) {
		resp, err = rpc.NewControlClient(l.GRPC).Restrict(ctx, &rpc.RestrictRequest{Request: request})
		return err
	})
	switch {
	case errors.Is(err, records.ErrLeft):
		return nil // it has deleted the user
	case err != nil:
		return err
	case request == nil:
		return h.markRestricted(ctx, p)
	}
	pair, err := p.Issued(resp.GetCertificate(), key, h.Self.Cluster, h.Now())
	if err != nil {
		return fmt.Errorf("the new certificate from cluster %s is invalid: %w", p.Name(), err)
	}
	err = h.records.Update(ctx, p, func(now *records.Peer) {
		now.Cert = string(pair.Cert)
		now.Key = string(pair.Key)
		now.Access = records.AccessRead
		if last {
			now.ClearExposed(p.Exposed)
		}
	})
	if err == nil {
		h.Log.Info("replaced this cluster's user at a peer", "peer", p.Name())
	}
	return err
}

func (h *Holder) markRestricted(ctx context.Context, p records.Peer) error {
	if p.Access == records.AccessRead && p.Seal == sealOf(h.cfg.Authority, p) {
		return nil
	}
	return h.records.Update(ctx, p, func(p *records.Peer) { p.Access = records.AccessRead })
}

// check asks a peer that has rejected an agent. If the peer has left, request records
// it. If the record has a replaced user, as after a restore, it gets a new one.
func (h *Holder) check(ctx context.Context, of records.Peer) error {
	// The lock keeps a replacement in progress from looking like a lost one.
	return h.locked(ctx, func() error {
		p, found, err := h.records.Get(ctx, of.Name())
		if err != nil || !found || p.State == records.Left {
			return err
		}
		err = h.client.Request(ctx, p.Peer, func(l *rpc.Link) error {
			_, err := l.Report(ctx, &rpc.ReportRequest{})
			return err
		})
		switch {
		case rpc.ReasonIn(err) == rpc.Refusal_REPLACED:
			return h.records.Update(ctx, p.Peer, func(p *records.Peer) { p.Exposed = h.Now() })
		case errors.Is(err, records.ErrLeft):
			return nil
		}
		return err
	})
}
