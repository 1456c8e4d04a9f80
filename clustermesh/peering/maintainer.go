package peering

import (
	"context"
	"errors"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/internal/locate"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/internal/problem"
)

// recordMaintainer is the maintainer of a process that has the CA key, and writes
// the records itself. Its other methods are in aliases.go, renew.go and
// reconcilermarks.go.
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
