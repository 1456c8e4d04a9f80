package peering

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
)

// BackupIntents returns the decisions about all current and former peers.
func (d *Decisions) BackupIntents(ctx context.Context) (values []json.RawMessage, err error) {
	all, err := d.records.Intents(ctx)
	for _, i := range all {
		values = append(values, records.Encode(i.Intent))
	}
	return values, err
}

// RestorePeers restores records and their etcd users. Scopes, disconnects and
// revocations that are newer than the backup remain. It is idempotent.
func (d *Decisions) RestorePeers(ctx context.Context, b peerstore.Backup) (done peerstore.Restored, err error) {
	if err := b.Check(); err != nil {
		return done, err
	}
	saved := map[string]peerstore.State{}
	for _, peer := range b.Skipped {
		saved[peer] = peerstore.State{}
	}
	for _, value := range b.Intents {
		i, _ := peerstore.DecodeIntent(value) // checked above
		saved[i.Peer] = peerstore.State{StoredIntent: i}
	}
	for _, p := range b.Records {
		saved[p.Name()] = peerstore.State{StoredIntent: saved[p.Name()].StoredIntent, Record: &p}
	}
	if len(b.Records) > 0 {
		if err := d.restoreNodesIntents(ctx, &done); err != nil {
			return done, err
		}
	}
	for _, peer := range slices.Sorted(maps.Keys(saved)) {
		if err := d.restoreSaved(ctx, peer, saved[peer], b, &done); err != nil {
			return done, err
		}
	}
	all, err := d.records.Intents(ctx)
	for _, i := range all {
		if i.Lost {
			done.Notes = append(done.Notes, fmt.Sprintf("the backup lacks the current connection with %s: restore a "+
				"newer one, or run clustermesh disconnect in both clusters and connect them again", i.Peer))
		}
	}
	return done, err
}

// restoreNodesIntents writes the decisions that only nodes know. It does not wait for
// silent ones, because a restore is the remedy if they never return.
func (d *Decisions) restoreNodesIntents(ctx context.Context, done *peerstore.Restored) error {
	missed, err := d.missedIntents(ctx)
	if err != nil {
		done.Notes = append(done.Notes, fmt.Sprintf("check the scopes with clustermesh peers, because %s", err))
	}
	for _, i := range missed {
		if _, err := d.role.restoreIntent(ctx, i); err != nil {
			return err
		}
	}
	return nil
}

// restoreSaved restores one peer, and adds the outcome to done.
func (d *Decisions) restoreSaved(
	ctx context.Context, peer string, saved peerstore.State, b peerstore.Backup, done *peerstore.Restored,
) error {
	ca, err := d.role.Authority(ctx)
	if err != nil {
		return err
	}
	before, err := d.records.Read(ctx, peer)
	if err != nil {
		return err
	}
	if before.Damage != nil && (!b.Overwrite || saved.Record == nil) {
		done.Different = append(done.Different, records.PeerKey(peer))
		return nil
	}
	var outcome peerstore.Restored
	err = d.records.Decide(ctx, peer, func(state *peerstore.State) error {
		for _, i := range d.memory.All() { // a new etcd may not have them yet
			if i.Peer == peer && i.Seal == peerstore.SealOf(ca, i.Intent) {
				state.Merge(i.Intent)
			}
		}
		state.Merge(saved.Intent)
		state.Conform(d.Now())
		outcome = *done
		if saved.Record != nil {
			state.Restore(*saved.Record, b, d.Now(), &outcome)
		} else if state.Record == nil && slices.Contains(b.Skipped, peer) {
			state.Disconnect(d.Now())
		}
		return nil
	})
	if err != nil {
		return err
	}
	*done = outcome
	return d.records.RepairUser(ctx, peer)
}
