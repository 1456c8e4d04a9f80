package caholder

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/ca/nodecreds"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/codec"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/observe/api"
	"causeway/policy"
)

// Backups backs up and restores the local etcd.
type Backups struct {
	Cluster string
	Store   kvstore.Store
	Peering *peering.Service
	Now     func() time.Time
	// CA is set if etcd must not hold the CA key. A backup still includes it.
	CA *pki.Authority
	// CertFile is an agent's certificate, which identifies the CA while etcd lacks it.
	CertFile string
}

// BackupPrefixes lists the keys that a new etcd would lack. Agents write all
// others again.
func BackupPrefixes(cluster string) []string {
	return []string{
		castore.Key, gossipkeys.RingKey, ClusterIDKey, records.PeersPrefix, nodecreds.RevokedPrefix,
		policy.ExportPrefix(cluster),
		policiesPrefix, gatewaysPrefix,
		kvstore.PrivatePrefix + "policy/keys/",
		lb.ServicesPrefix(cluster), kvstore.Prefix + "clusterips/" + cluster + "/", identity.IDsPrefix(cluster),
		identity.LabelsPrefix(cluster),
	}
}

// Backup reads the keys under BackupPrefixes.
func (b Backups) Backup(ctx context.Context) (out api.Backup, err error) {
	out = api.Backup{Version: api.BackupVersion, Cluster: b.Cluster, At: b.Now().UTC(), Entries: []api.BackupEntry{}}
	if entry, err := b.Store.Get(ctx, identity.ClusterKey); err == nil {
		info, _ := identity.DecodeCluster(entry.Key, entry.Value) // a damaged entry leaves the ID unknown
		out.ClusterID = uint8(info.ID)
	}
	for _, prefix := range BackupPrefixes(b.Cluster) {
		if prefix == castore.Key && b.CA != nil {
			out.Entries = append(out.Entries, api.BackupEntry{Key: prefix, Value: castore.Encode(b.CA)})
			continue
		}
		entries, err := b.Store.List(ctx, prefix)
		if err != nil {
			return out, err
		}
		for _, e := range entries {
			out.Entries = append(out.Entries, api.BackupEntry{Key: e.Key, Value: e.Value})
		}
	}
	out.Intents, err = b.Peering.Decisions.BackupIntents(ctx)
	return out, err
}

// Restore writes the entries that etcd lacks, and with overwrite those that differ.
func (b Backups) Restore(ctx context.Context, from api.Backup, overwrite bool) (done api.Restored, err error) {
	switch {
	case from.Version != api.BackupVersion:
		return done, api.Invalid("the backup has format version %d, but this release supports version %d: "+
			"restore it with the release that created it, or a later one",
			from.Version, api.BackupVersion)
	case from.Cluster != b.Cluster:
		return done, api.Invalid("the backup is of cluster %q, but this is cluster %q", from.Cluster, b.Cluster)
	}
	if overwrite && replacesCA(from) {
		if _, err := castore.Decode(from.Entries[0].Value); err != nil {
			return done, api.Invalid("the new CA is invalid: %v; nothing was changed", err)
		}
		err = b.restoreEntry(ctx, from.Entries[0], true, &done)
		return done, err
	}
	prefixes := BackupPrefixes(b.Cluster)
	for _, e := range from.Entries {
		if !slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(e.Key, prefix) }) {
			return done, api.Invalid("the backup contains the unexpected key %q; nothing was changed", e.Key)
		}
	}
	peers := peerstore.Backup{
		Intents: from.Intents, Skipped: from.Options.Skipped, Overwrite: overwrite, Widen: from.Options.Widen,
	}
	if err := peers.Check(); err != nil {
		return done, api.Invalid("the backup is damaged: %v; nothing was changed", err)
	}
	for _, e := range from.Entries {
		switch {
		case e.Key == castore.Key:
			if err := b.checkCA(ctx, e.Value); err != nil {
				return done, err
			}
		case e.Key == gossipkeys.RingKey:
			if codec.Unmarshal(e.Value, new(gossipkeys.StoredRing)) != nil { // The error might quote a key.
				return done, api.Invalid("the backup's gossip keys are damaged; nothing was changed; "+
					"use another backup, or remove its entry %s", e.Key)
			}
		case strings.HasPrefix(e.Key, records.PeersPrefix):
			p, err := records.DecodePeer(e.Key, e.Value)
			if err != nil {
				return done, api.Invalid(
					"the backup is damaged: %v; nothing was changed; use --skip-peer to omit that peer", err)
			}
			peers.Records = append(peers.Records, p)
		}
	}
	guard, err := b.newRestoreGuard(ctx, from, overwrite)
	if err == nil {
		guard.ids, err = b.planID(ctx, from, peers.Records)
	}
	if err != nil {
		return done, err
	}
	if len(peers.Records) > 0 {
		defer b.pauseNames(ctx)()
	}
	if err := guard.restoreEntries(ctx, from.Entries, &done); err != nil {
		return done, fmt.Errorf("restored %d of %d entries; try again for the rest: %w",
			done.Written, len(from.Entries), err)
	}
	if err := guard.restoreSets(ctx, from, &done); err != nil {
		return done, fmt.Errorf("the restore is incomplete; try again: %w", err)
	}
	// The peers come last, so that policies are stored before they get access.
	restored, err := b.Peering.Decisions.RestorePeers(ctx, peers)
	if err != nil {
		return done, fmt.Errorf("restored all but the peers; try again for those: %w", err)
	}
	done.Written += restored.Written
	done.Same += restored.Same
	done.Other = append(done.Other, restored.Different...)
	done.Notes = append(done.Notes, restored.Notes...)
	if err = b.Peering.FinishRestore(ctx); err == nil {
		err = b.applyID(ctx, guard.ids, &done)
	}
	return done, err
}

// pauseNames takes the place of global DNS's publisher. Restored names would otherwise
// attract clients before the cluster has its peers and its ID. A failure only allows that.
func (b Backups) pauseNames(ctx context.Context) (resume func()) {
	const attempts, ttl = 3, 5 * time.Second
	for range attempts { // an agent may win the vacant key
		_ = b.Store.Delete(ctx, globaldns.PublisherKey)
		if held, err := b.Store.Hold(ctx, globaldns.PublisherKey, []byte("_restore"), ttl); err == nil {
			return func() {
				ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
				defer cancel()
				_ = held.Release(ctx) // Otherwise the key expires.
			}
		}
	}
	return func() {}
}

// replacesCA recognizes the request of "upgrade --new-authority", which replaces
// etcd's files next. The CLI sends it as a backup that holds only the CA
// and, unlike any real backup, has no date.
func replacesCA(from api.Backup) bool {
	return from.At.IsZero() && len(from.Entries) == 1 && from.Entries[0].Key == castore.Key
}

// restoreEntry writes one entry and counts the outcome in done.
func (b Backups) restoreEntry(ctx context.Context, e api.BackupEntry, overwrite bool, done *api.Restored) error {
	if e.Key == castore.Key && b.CA != nil {
		done.Same++
		return nil
	}

	// A read is cheaper than a write that fails, which also waits for etcd's disk.
	existing, err := b.Store.Get(ctx, e.Key)
	if errors.Is(err, kvstore.ErrNotFound) {
		err = b.Store.Create(ctx, e.Key, e.Value)
		if err == nil {
			done.Written++
			return nil
		}
		if errors.Is(err, kvstore.ErrConflict) {
			existing, err = b.Store.Get(ctx, e.Key)
		}
	}

	switch {
	case err != nil:
		return err
	case bytes.Equal(existing.Value, e.Value):
		done.Same++
	case strings.HasPrefix(e.Key, nodecreds.RevokedPrefix) && nodecreds.Supersedes(existing.Value, e.Value):
		done.Same++
	case e.Key == gossipkeys.RingKey:
		return b.restoreRing(ctx, existing, e.Value, done)
	case !overwrite:
		done.Other = append(done.Other, e.Key)
	default:
		if err := b.Store.Put(ctx, e.Key, e.Value); err != nil {
			return err
		}
		done.Written++
	}
	return nil
}

// checkCA rejects a backup made under another CA. etcd trusts the CA in its
// files: it would reject the backup's peers, and fail its next start.
func (b Backups) checkCA(ctx context.Context, value []byte) error {
	ca, err := castore.Decode(value)
	if err != nil {
		return api.Invalid("the backup is damaged: %v; nothing was changed", err)
	}
	own, err := b.Peering.Authority(ctx)
	if err != nil {
		// An external etcd may not hold the CA yet. This agent's issuer decides then.
		text, _ := os.ReadFile(b.CertFile)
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
	return api.Invalid("the backup was made under a different CA (%.16s…); nothing was changed. To use it, "+
		"run clustermesh kvstore restore FILE --extract-ca DIR, "+
		"reinstall with an empty etcd and those files (as the Secret causeway-authority, or in the --pki directory), "+
		"and restore again", ca.Fingerprint())
}
