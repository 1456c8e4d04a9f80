package caholder

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/observe/api"
)

// The agents of a rebuilt cluster may start before the restore. They then choose a
// cluster ID that its peers reject, and identities that the backup has for other labels.

// clusterIDs has the cluster's ID in a backup, in etcd, and after the restore. 0 means
// none.
type clusterIDs struct {
	saved, current, next identity.ClusterID
}

// planID decides on the backup's ID, unless a later connection depends on the current one.
func (b Backups) planID(ctx context.Context, from api.Backup, peers []records.Peer) (ids clusterIDs, err error) {
	ids.saved = identity.ClusterID(from.ClusterID)
	for _, e := range from.Entries {
		if e.Key == ClusterIDKey {
			ids.saved = cmp.Or(ids.saved, parseID(e.Value))
		}
	}
	assigned, err1 := b.valueOf(ctx, ClusterIDKey)
	entry, err2 := b.valueOf(ctx, identity.ClusterKey)
	records, err3 := b.Store.List(ctx, records.PeersPrefix)
	if err := errors.Join(err1, err2, err3); err != nil {
		return ids, fmt.Errorf("read the cluster ID: %w", err)
	}
	info, _ := identity.DecodeCluster(identity.ClusterKey, entry) // missing until an agent runs
	ids.current = cmp.Or(info.ID, parseID(assigned))
	ids.next = cmp.Or(ids.saved, ids.current)
	if ids.current == 0 || ids.current == ids.next {
		return ids, nil
	}
	later, needed := compareConnections(records, peers)
	switch {
	case len(later) == 0 && assigned != nil:
	case len(needed) == 0:
		ids.next = ids.current
	case len(later) == 0:
		err = api.Conflict("the backup's peers know this cluster by the ID %d, but it is configured with %d; "+
			"nothing was changed: set cluster.id (Helm: clusterID) to %[1]d, and start with an empty etcd",
			ids.saved, ids.current)
	default:
		err = api.Conflict("the backup's peers know this cluster by the ID %d, but it has since connected with %s "+
			"as %d; nothing was changed: pass --skip-peer %s, and connect those again",
			ids.saved, strings.Join(later, ", "), ids.current, strings.Join(needed, ","))
	}
	return ids, err
}

// compareConnections returns the peers whose connections in etcd are not in the
// backup, and the backup's other peers.
func compareConnections(stored []kvstore.Entry, saved []records.Peer) (later, needed []string) {
	for _, e := range stored {
		p, err := records.DecodePeer(e.Key, e.Value)
		same := func(s records.Peer) bool { return s.Connection() == p.Connection() }
		if err == nil && p.State != records.Left && !slices.ContainsFunc(saved, same) {
			later = append(later, p.Name())
		}
	}
	for _, p := range saved {
		if p.State == records.Connected && !slices.Contains(later, p.Name()) {
			needed = append(needed, p.Name())
		}
	}
	return later, needed
}

func parseID(text []byte) identity.ClusterID {
	n, err := strconv.ParseUint(string(bytes.TrimSpace(text)), 10, 8)
	if err != nil {
		return 0
	}
	return identity.ClusterID(n)
}

// valueOf returns nil for a missing key.
func (b Backups) valueOf(ctx context.Context, key string) ([]byte, error) {
	entry, err := b.Store.Get(ctx, key)
	if errors.Is(err, kvstore.ErrNotFound) {
		return nil, nil
	}
	return entry.Value, err
}

// restoreWithID is restoreEntry for entries that may depend on the cluster ID.
func (b Backups) restoreWithID(
	ctx context.Context, e api.BackupEntry, ids clusterIDs, overwrite bool, batch *restoreBatch,
) error {
	isIdentity := strings.HasPrefix(e.Key, identity.IDsPrefix(b.Cluster))
	switch differs := ids.current != 0 && ids.current != ids.saved; {
	case strings.HasPrefix(e.Key, identity.LabelsPrefix(b.Cluster)), differs && (isIdentity || e.Key == ClusterIDKey):
		return nil
	case isIdentity:
		return b.restoreIdentity(ctx, e, batch)
	case differs && strings.HasPrefix(e.Key, lb.ServicesPrefix(b.Cluster)):
		if service, err := lb.DecodeService(e.Key, e.Value); err == nil {
			service.ClusterID = uint8(ids.current) // applyID changes that of all Services
			e.Value = lb.EncodeService(service)
		}
	}

	alone := func() error { return b.restoreEntry(ctx, e, overwrite, batch.done) }
	if e.Key == castore.Key {
		return alone() // etcd may not be allowed to hold it.
	}
	return batch.create(ctx, alone, e)
}

// restoreIdentity writes both keys of an identity, or neither. Otherwise two label
// sets could share a number, and with it their policies.
func (b Backups) restoreIdentity(ctx context.Context, e api.BackupEntry, batch *restoreBatch) error {
	id, err := identity.DecodeIdentity(e.Key, e.Value)
	if err != nil {
		return nil // agents would reject it, and allocate another
	}
	labels := identity.LabelsKey(b.Cluster, id.Labels)

	alone := func() error {
		ops := []kvstore.Op{
			{Kind: kvstore.OpPut, Key: e.Key, Value: e.Value}, {Kind: kvstore.OpPut, Key: labels, Value: e.Value},
		}
		err := b.Store.Txn(ctx, []kvstore.Condition{{Key: e.Key}, {Key: labels}}, ops)
		switch {
		case err == nil:
			batch.done.Written += len(ops)
		case errors.Is(err, kvstore.ErrConflict):
			batch.done.Same += len(ops)
			err = nil
		}
		return err
	}
	return batch.create(ctx, alone, e, api.BackupEntry{Key: labels, Value: e.Value})
}

// applyID must be a restore's last step, because it restarts an agent that runs it.
func (b Backups) applyID(ctx context.Context, ids clusterIDs, done *api.Restored) error {
	if ids.current == 0 || ids.current == ids.next {
		return nil
	}
	done.Notes = append(done.Notes, fmt.Sprintf(
		"changed the cluster ID from %d back to %d; the agents restart by themselves", ids.current, ids.next))
	return renumber(ctx, b.Store, b.Cluster, ids.next)
}
