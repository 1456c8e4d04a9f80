package rows

import (
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb/routing"
	"causeway/lb/routing/publish"
)

// RestoreLastKnown puts the previous agent's rows into the tables, unless etcd has
// been read. They are deleted once etcd is known not to have them. There are no
// secret rows among them, so the rows are not Whole.
func (r *Rows) RestoreLastKnown() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state.Usable() {
		return nil
	}
	entries, revision, ok := r.cfg.Journal.Load()
	if !ok {
		return nil
	}

	// A power loss can leave the journal behind. Its access controls must then not count, not
	// even after the next reboot.
	mark := markIn(kvstore.Batch{Events: entries})
	behind := r.cfg.Journal.Torn() || (mark != nil && isOlder(publish.VersionOf(mark.Value), r.version))
	complete := mark != nil && !behind
	if complete {
		r.version = max(r.version, publish.VersionOf(mark.Value))
	}
	if behind {
		r.cfg.Journal.Delete(routing.SyncedKey)
		r.cfg.Journal.Commit(revision)
	}

	t := r.cfg.Tables
	txn := t.DB.WriteTxn(t.Gateways, t.GatewayListeners, t.GatewayRoutes, t.Announcements)
	defer txn.Abort()
	for _, e := range entries {
		if e.Key == routing.SyncedKey {
			continue
		}
		row, err := routing.Decode(e.Key, e.Value)
		if err != nil {
			r.cfg.Log.Warn("saved gateway row rejected", "reason", err)
			continue
		}
		if !complete && r.loaded && mustSave(row) {
			continue // Restore has read a newer one.
		}
		if err := r.put(txn, row); err != nil {
			return err
		}
		r.missing[row.Key()] = struct{}{}
	}
	txn.Commit()

	r.state = r.state.Loaded()
	r.restoredAll = complete
	wait.Notify(r.advanced)
	return nil
}

// isOlder is false for a mark without a version.
func isOlder(version, than int64) bool { return version != 0 && version < than }

// Usable reports whether the rows have been listed or restored.
func (r *Rows) Usable() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Usable()
}

// Restored reports whether the previous agent's rows were complete, and have been
// restored. They may be outdated, but only secret rows are missing.
func (r *Rows) Restored() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.restoredAll
}
