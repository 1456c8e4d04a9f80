package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"causeway/agent/api"
	"causeway/agent/policies"
	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/policy"
)

// backups are made of the own store, and written into it.
type backups struct{ *agent }

// kept are the prefixes of keys that a new store would lack: agents write all others again.
func (b backups) kept() []string {
	cluster := b.cfg.Cluster.Name
	return []string{
		peering.AuthorityKey, peering.RingKey, clusterIDKey, peering.PeersPrefix, policy.ExportPrefix(cluster), policies.DeclaredPrefix,
		lb.ServicesPrefix(cluster), kvstore.Prefix + "clusterips/" + cluster + "/", identity.IDsPrefix(cluster), identity.LabelsPrefix(cluster),
	}
}

func (b backups) Backup(ctx context.Context) (out api.Backup, err error) {
	out = api.Backup{Version: api.BackupVersion, Cluster: b.cfg.Cluster.Name, ClusterID: uint8(b.cfg.Cluster.ID), At: b.clock.Now().UTC(), Entries: []api.BackupEntry{}}
	for _, prefix := range b.kept() {
		entries, err := b.own().Store.List(ctx, prefix)
		if err != nil {
			return out, err
		}
		for _, e := range entries {
			out.Entries = append(out.Entries, api.BackupEntry{Key: e.Key, Value: e.Value})
		}
	}
	return out, nil
}

func (b backups) Restore(ctx context.Context, from api.Backup, overwrite bool) (done api.Restored, err error) {
	switch {
	case from.Version != api.BackupVersion:
		return done, api.Invalid("the backup is of version %d, and this agent knows version %d: restore it with the release that has made it, or a later one", from.Version, api.BackupVersion)
	case from.Cluster != b.cfg.Cluster.Name:
		return done, api.Invalid("the backup is of cluster %q, and this is %q", from.Cluster, b.cfg.Cluster.Name)
	}
	kept := b.kept()
	for _, e := range from.Entries {
		if !slices.ContainsFunc(kept, func(prefix string) bool { return strings.HasPrefix(e.Key, prefix) }) {
			return done, api.Invalid("the backup has the key %q, which is none that is restored; nothing was changed", e.Key)
		}
	}
	store := b.own().Store
	for _, e := range from.Entries {
		err := store.Create(ctx, e.Key, e.Value)
		if errors.Is(err, kvstore.ErrConflict) {
			var there kvstore.Entry
			there, err = store.Get(ctx, e.Key)
			switch {
			case err != nil:
			case bytes.Equal(there.Value, e.Value):
				done.Same++
				continue
			case !overwrite:
				done.Other = append(done.Other, e.Key)
				continue
			default:
				err = store.Put(ctx, e.Key, e.Value)
			}
		}
		if err != nil {
			return done, fmt.Errorf("%d of %d entries are restored; try again for the rest: %w", done.Written, len(from.Entries), err)
		}
		done.Written++
	}
	return done, nil
}
