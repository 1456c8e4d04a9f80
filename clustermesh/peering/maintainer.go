package peering

import (
	"context"
	"errors"
	"fmt"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/internal/locate"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/problem"
	"causeway/kvstore"
)

// recordMaintainer is the maintainer of a process that has the CA key, and writes
// the records itself. Its other methods are in aliases.go and reconcilermarks.go.
type recordMaintainer struct {
	*Config
	node    nodeAccess
	records *peerstore.Store
	client  *peerclient.Client
	locator *locate.Locator
	paths   *pathChanger
	rotator *keyRotator
}

func newRecordMaintainer(s *Service) *recordMaintainer {
	return &recordMaintainer{&s.Config, s.role, s.records, s.client, s.locator, s.paths, s.rotator}
}

func (m *recordMaintainer) relocate(ctx context.Context, name string) error {
	idle, unsettled := m.paths.settleExpired(ctx, name)
	if !idle {
		return unsettled // the peer would describe its endpoints for either path
	}
	own := &rpc.LocateRequest{}
	// Without an agent, a CA holder can still query the peer's endpoints.
	if local, err := m.node.describe(ctx); err == nil {
		own.Transit, own.Endpoints = local.ownTransit(), local.ownEndpoints()
	}
	return errors.Join(unsettled, m.locator.Relocate(ctx, name, own, nil))
}

func (m *recordMaintainer) restore(ctx context.Context, peers []records.Peer) error {
	return m.records.Restore(ctx, peers)
}

func (m *recordMaintainer) changeKeys(ctx context.Context, change gossip.KeyChange) error {
	return m.rotator.changeKeys(ctx, change)
}

func (m *recordMaintainer) repairKeys(ctx context.Context, peer string) error {
	return m.rotator.repairKeys(ctx, peer)
}

func (*recordMaintainer) problems() problem.List { return nil }

// handleRejection revokes the access of a peer that has disconnected this cluster. If
// that fails, the next request to the peer tries again.
func (m *recordMaintainer) handleRejection(ctx context.Context, p records.Peer, result error) {
	if !errors.Is(result, records.ErrLeft) {
		return
	}
	now, found, err := m.records.Get(ctx, p.Name())
	if err != nil || !found || now.State == records.Left || now.User != p.User {
		return // the record may belong to a newer connection
	}
	if err := m.records.MarkLeft(ctx, now); err != nil {
		m.Log.Warn("failed to record that a peer disconnected this cluster", "cluster", p.Name(), "error", err)
	}
}

func (m *recordMaintainer) restoreIntent(ctx context.Context, i peerstore.StoredIntent) (accepted bool, err error) {
	return m.records.RestoreIntent(ctx, i)
}

func (m *recordMaintainer) renew(ctx context.Context, name string) error {
	p, found, err := m.records.Get(ctx, name)
	if err != nil {
		return err
	}
	if !found {
		return fmt.Errorf("unknown peer %s: see clustermesh peers", name)
	}
	if p.RestorePrevious(m.Now()) {
		if err := m.records.Swap(ctx, p); err != nil {
			return err
		}
		m.Log.Warn("this cluster's certificate for a peer is not valid at the current time; using the previous one",
			"peer", name)
		return m.renew(ctx, name)
	}
	request, key, err := pki.NewRequest()
	if err != nil {
		return err
	}
	var resp *rpc.RenewResponse
	err = m.client.Request(ctx, p.Peer, func(l *rpc.Link) (err error) {
		resp, err = l.Renew(ctx, &rpc.RenewRequest{Request: request})
		return err
	})
	if err != nil {
		return err
	}
	pair, err := p.Renewed(resp.GetCertificate(), key, m.Self.Cluster, m.Now())
	if err != nil {
		return fmt.Errorf("the new certificate from cluster %s is invalid: %w", name, err)
	}
	p.KeepPrevious(m.Now())
	p.Cert = string(pair.Cert)
	p.Key = string(pair.Key)
	if err := m.records.Swap(ctx, p); errors.Is(err, kvstore.ErrConflict) {
		return m.renewedByOther(ctx, p)
	} else if err != nil {
		return err
	}
	m.Log.Info("renewed this cluster's certificate for a peer", "peer", name)
	return nil
}

// renewedByOther handles a write conflict: either another agent renewed first,
// or the peer's own renewal changed the record.
func (m *recordMaintainer) renewedByOther(ctx context.Context, tried peerstore.StoredPeer) error {
	now, found, err := m.records.Get(ctx, tried.Name())
	if err != nil || !found || now.User != tried.User {
		return err
	}
	last, err := pki.ParseCert([]byte(now.Cert))
	if err != nil {
		return err
	}
	if !pki.Due(last, m.Now()) {
		return nil
	}
	now.Cert = tried.Cert
	now.Key = tried.Key
	now.Previous = tried.Previous
	return m.records.Swap(ctx, now)
}
