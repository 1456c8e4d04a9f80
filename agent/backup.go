package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"causeway/agent/api"
	"causeway/agent/internal/gatewayobjects"
	"causeway/agent/internal/inspectkeys"
	"causeway/agent/policies"
	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/identity/pki"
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
		peering.AuthorityKey, peering.RingKey, clusterIDKey, peering.PeersPrefix, policy.ExportPrefix(cluster), policies.DeclaredPrefix, gatewayobjects.Prefix,
		inspectkeys.Prefix,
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
		return done, api.Invalid("the backup has format version %d, but this agent supports version %d: restore it with the release that created it, or a later one", from.Version, api.BackupVersion)
	case from.Cluster != b.cfg.Cluster.Name:
		return done, api.Invalid("the backup is of cluster %q, but this is cluster %q", from.Cluster, b.cfg.Cluster.Name)
	}
	if overwrite && replacesCA(from) {
		if _, err := peering.DecodeAuthority(from.Entries[0].Value); err != nil {
			return done, api.Invalid("the new CA is invalid: %v; nothing was changed", err)
		}
		err = b.restoreEntry(ctx, from.Entries[0], true, &done)
		return done, err
	}
	kept := b.kept()
	for _, e := range from.Entries {
		if !slices.ContainsFunc(kept, func(prefix string) bool { return strings.HasPrefix(e.Key, prefix) }) {
			return done, api.Invalid("the backup contains the unexpected key %q; nothing was changed", e.Key)
		}
	}
	peers := map[string]peering.Peer{}
	for _, e := range from.Entries {
		switch {
		case e.Key == peering.AuthorityKey:
			if err := b.checkCA(ctx, e.Value); err != nil {
				return done, err
			}
		case strings.HasPrefix(e.Key, peering.PeersPrefix):
			if peers[e.Key], err = peering.DecodePeer(e.Key, e.Value); err != nil {
				return done, api.Invalid("the backup is damaged: %v; nothing was changed; use --skip-peer to omit that peer", err)
			}
		}
	}
	for _, e := range from.Entries {
		write := func() error { return b.restoreEntry(ctx, e, overwrite, &done) }
		if peer, ok := peers[e.Key]; ok {
			err = b.peering.RestorePeer(ctx, peer, overwrite, write)
		} else {
			err = write()
		}
		if err != nil {
			return done, fmt.Errorf("restored %d of %d entries; try again for the rest: %w", done.Written, len(from.Entries), err)
		}
	}
	return done, b.peering.FinishRestore(ctx)
}

// replacesCA recognizes the request of "upgrade --new-authority", which replaces
// etcd's files next. Released CLIs send it as a backup that holds only the CA
// and, unlike any real backup, has no date.
func replacesCA(from api.Backup) bool {
	return from.At.IsZero() && len(from.Entries) == 1 && from.Entries[0].Key == peering.AuthorityKey
}

// restoreEntry writes one entry and counts the outcome in done.
func (b backups) restoreEntry(ctx context.Context, e api.BackupEntry, overwrite bool, done *api.Restored) error {
	store := b.own().Store
	err := store.Create(ctx, e.Key, e.Value)
	if errors.Is(err, kvstore.ErrConflict) {
		var there kvstore.Entry
		there, err = store.Get(ctx, e.Key)
		switch {
		case err != nil:
		case bytes.Equal(there.Value, e.Value):
			done.Same++
			return nil
		case !overwrite:
			done.Other = append(done.Other, e.Key)
			return nil
		default:
			err = store.Put(ctx, e.Key, e.Value)
		}
	}
	if err == nil {
		done.Written++
	}
	return err
}

// checkCA rejects a backup made under another CA. etcd trusts the CA in its
// files: it would reject the backup's peers, and fail its next start.
func (b backups) checkCA(ctx context.Context, value []byte) error {
	ca, err := peering.DecodeAuthority(value)
	if err != nil {
		return api.Invalid("the backup is damaged: %v; nothing was changed", err)
	}
	own, err := b.peering.Authority(ctx)
	if err != nil {
		// An external etcd may not hold the CA yet. This agent's issuer decides then.
		text, _ := os.ReadFile(b.cfg.KVStore.CertFile)
		cert, certErr := pki.ParseCert(text)
		if certErr != nil {
			return fmt.Errorf("check the backup's CA: %w", err)
		}
		if cert.CheckSignatureFrom(ca.Cert) == nil {
			return nil
		}
	} else if own.Fingerprint() == ca.Fingerprint() {
		return nil
	}
	return api.Invalid("the backup was made under a different CA (%.16s…); nothing was changed. To use it, run clustermesh kvstore restore FILE --extract-ca DIR, "+
		"reinstall with an empty etcd and those files (as the Secret causeway-authority, or in the --pki directory), and restore again", ca.Fingerprint())
}
