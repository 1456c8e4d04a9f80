package testbed

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

// A cluster's certificates, which "clustermesh kvstore --pki" creates in its pki
// directory. Each cluster has its own CA, so a peer has access only through a
// certificate and an etcd user issued for it.
//
//	ca.crt ca.key          the cluster's authority
//	server.crt server.key  its etcd
//	agent.crt agent.key    its own agents; each node gets a copy
const (
	caFile    = pki.FileAuthority
	agentFile = pki.FileAgent
)

// expiredFor is how far in the past Expire sets a certificate's expiry.
const expiredFor = time.Minute

// Expire replaces a cluster's client certificate for peer with an expired one,
// to simulate a missed renewal. Reconnecting the clusters fixes it.
func (b *Bed) Expire(ctx context.Context, cluster, peer string) error {
	return b.store.within(ctx, func(s *State) error {
		c, err := s.cluster(cluster)
		if err != nil {
			return err
		}
		if _, err := s.cluster(peer); err != nil {
			return err
		}
		store, err := b.kvstores.storeOf(ctx, c)
		if err != nil {
			return err
		}
		defer store.Close()
		return b.expire(ctx, store, cluster, peer)
	})
}

func (b *Bed) expire(ctx context.Context, store kvstore.Store, cluster, peer string) error {
	key := records.PeerKey(peer)
	entry, err := store.Get(ctx, key)
	if err != nil {
		return fmt.Errorf("cluster %s is not connected to %s: %w", cluster, peer, err)
	}
	record, err := records.DecodePeer(key, entry.Value)
	if err != nil {
		return err
	}
	leaf, err := pki.ParseCert([]byte(record.Cert))
	if err != nil {
		return err
	}
	dir := b.pki(peer)
	authority, err := pki.ReadAuthority(filepath.Join(dir, caFile+".crt"), filepath.Join(dir, caFile+".key"))
	if err != nil {
		return err
	}
	// Backdate it, so that its lifetime has passed.
	signed := time.Now().Add(-pki.LeafValidity)
	pair, err := authority.Issue(pki.Request{User: leaf.Subject.CommonName, Validity: pki.LeafValidity - expiredFor}, signed)
	if err != nil {
		return err
	}
	record.Cert = string(pair.Cert)
	record.Key = string(pair.Key)
	record.Previous = nil
	return store.CompareAndSwap(ctx, key, entry.Revision, records.EncodePeer(record))
}

// storeOf opens a cluster's etcd as root.
func (kr *kvstoreRunner) storeOf(ctx context.Context, c *ClusterState) (kvstore.Store, error) {
	root, err := kr.rootConfig(c)
	if err != nil {
		return nil, err
	}
	return etcd.Dial(ctx, root)
}
