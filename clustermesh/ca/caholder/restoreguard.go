package caholder

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"causeway/clustermesh/peering/records"
	"causeway/internal/scope"
	"causeway/kvstore"
	"causeway/observe/api"
	"causeway/policy"
)

// restoreGuard keeps a backup's entries from giving access that was withdrawn after the backup.
type restoreGuard struct {
	Backups
	overwrite, widen bool
	ids              clusterIDs
	// declared has the paths of the backup's policy documents.
	declared map[string]bool
	// global has the namespaces that are not hidden from all peers.
	global scope.Namespaces
}

func (b Backups) newRestoreGuard(ctx context.Context, from api.Backup, overwrite bool) (*restoreGuard, error) {
	hidden, err := b.Store.Get(ctx, policy.LocalNamespacesKey(b.Cluster))
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return nil, err
	}

	g := &restoreGuard{
		Backups: b, overwrite: overwrite, widen: from.Options.Widen, declared: map[string]bool{},
		global: policy.GlobalNamespaces(hidden.Value),
	}
	for _, e := range from.Entries {
		if path, ok := strings.CutPrefix(e.Key, policiesPrefix); ok {
			g.declared[path] = true
		}
	}
	return g, nil
}

// restoreEntries restores all entries but the peers and those of the durable sets.
func (g *restoreGuard) restoreEntries(ctx context.Context, entries []api.BackupEntry, done *api.Restored) error {
	batch := &restoreBatch{store: g.Store, done: done}
	for _, e := range entries {
		if strings.HasPrefix(e.Key, records.PeersPrefix) {
			continue
		}
		if err := g.restore(ctx, e, batch); err != nil {
			return err
		}
	}
	return batch.flush(ctx)
}

// restore adds one entry to the batch, or notes why not.
func (g *restoreGuard) restore(ctx context.Context, e api.BackupEntry, batch *restoreBatch) error {
	done := batch.done
	if name := g.revealedBy(e); name != "" {
		note := fmt.Sprintf("namespace %s stays hidden from peers: to undo that, remove its annotation %s",
			name, policy.GlobalNamespaceAnnotation)
		if !slices.Contains(done.Notes, note) {
			done.Notes = append(done.Notes, note)
		}
		return nil
	}
	if g.inSet(e.Key) {
		return nil
	}

	if e.Key == policy.LocalNamespacesKey(g.Cluster) {
		hidden, _ := g.global.Intersect(policy.GlobalNamespaces(e.Value)).Names()
		e.Value = policy.LocalNamespaces(g.Cluster, hidden).Encode()
	}
	return g.restoreWithID(ctx, e, g.ids, g.overwrite, batch)
}

// inSet reports whether a key is in a durable set, or is the peers' copy of one that is.
func (g *restoreGuard) inSet(key string) bool {
	path, exported := strings.CutPrefix(key, policy.ExportPrefix(g.Cluster))
	return (exported && g.declared[path]) || strings.HasPrefix(key, policiesPrefix) || strings.HasPrefix(key, gatewaysPrefix)
}

// revealedBy returns the hidden namespace that an entry declares global, or "".
func (g *restoreGuard) revealedBy(e api.BackupEntry) string {
	path := strings.TrimPrefix(strings.TrimPrefix(e.Key, policiesPrefix), policy.ExportPrefix(g.Cluster))
	if name, ok := strings.CutPrefix(path, policy.KindNamespace+"//"); ok && !g.global.Has(name) {
		if d, err := policy.DecodeDocument(g.Cluster, path, e.Value); err != nil || !d.Local {
			return name
		}
	}
	return ""
}
