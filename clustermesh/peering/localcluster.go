package peering

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
)

// localCluster describes this cluster to its peers, and allocates their aliases
// (aliases.go). Only its Config is certain to have the description: a CA holder's
// own lacks it, and asks an agent for each operation.
type localCluster struct {
	*Config
	keys    keySource
	holders *holderDirectory
	// nodes is nil if there is no node to ask yet.
	nodes *nodepoll.Poller
	// restricted is true for the CA holder of nodes without the CA key.
	restricted bool
}

// errNoRing means that this node has just started. The gossip keys that it
// generated locally must not be given to other clusters.
var errNoRing = errors.New("this node has not read the cluster's gossip keys from etcd yet; try again")

// side returns the description of this cluster and its peers.
func (l *localCluster) side(ctx context.Context) (preflight.Side, error) {
	authority, err := l.keys.Authority(ctx)
	if err != nil {
		return preflight.Side{}, err
	}
	ring := l.Ring()
	if ring.At == 0 {
		return preflight.Side{}, errNoRing
	}
	own, err := l.ownAddresses(ctx)
	if err != nil {
		return preflight.Side{}, err
	}
	own.Protocol, own.Mesh, own.Info = preflight.Protocol, l.Mesh, l.Cluster()
	own.Authority, own.AuthorityPEM = authority.Fingerprint(), authority.CertPEM()
	own.Ring = gossipkeys.Hash(ring)
	own.Requires = l.Requires
	own.Restricted = l.restricted
	entries, err := l.Store.List(ctx, records.PeersPrefix)
	if err != nil {
		return preflight.Side{}, fmt.Errorf("list the peers: %w", err)
	}
	for _, e := range entries {
		p, err := records.DecodePeer(e.Key, e.Value)
		if err != nil {
			return preflight.Side{}, err // the unreadable record may hide a conflict
		}
		cert, err := pki.ParseCert([]byte(p.Authority))
		if err != nil {
			return preflight.Side{}, err
		}
		if p.Path.Indirect() {
			p.Endpoints = nil // its node IPs need not be unique
		}
		own.Peers = append(own.Peers, preflight.KnownPeer{
			Info: p.RealInfo(), State: p.State, Since: p.Since, Replaceable: records.Replaceable(p, l.Now()),
			Authority:  pki.FingerprintOf(cert),
			Introduced: p.Introduces(), ByTransit: p.ByTransit(), Endpoints: p.Endpoints,
			Declared: p.Declared, AliasIDs: p.AliasIDs(), Hub: p.Hub(),
		})
	}
	return own, nil
}

// ownAddresses returns a side that has only this cluster's addresses.
func (l *localCluster) ownAddresses(ctx context.Context) (own preflight.Side, err error) {
	own.Endpoints, own.Exposure = l.ownEndpoints(), l.ownExposure(ctx)
	own.Store, err = l.ownStoreEndpoints(ctx)
	if e := own.Exposure; err != nil && e.PublicNodes > 0 && len(e.LocalStore) > 0 {
		// peering.storeEndpoints may be public addresses, which etcd's certificate
		// need not cover on the public path.
		own.Store = e.LocalStore
		err = nil
	}
	return own, err
}

// ownStoreEndpoints returns up to hostport.Max endpoints at which peers reach
// this cluster's etcd.
func (l *localCluster) ownStoreEndpoints(ctx context.Context) (store []string, err error) {
	store = l.StoreEndpoints
	if l.Resolve != nil {
		store, err = l.Resolve(ctx, store)
	}
	return store[:min(len(store), hostport.Max)], err
}

// ownEndpoints returns up to hostport.Max endpoints at which peers reach this
// cluster's API.
func (l *localCluster) ownEndpoints() []string {
	endpoints := slices.Clone(l.Endpoints())
	return endpoints[:min(len(endpoints), hostport.Max)]
}

// ownExposure adds the addresses from PublishTransit to the configured ones.
func (l *localCluster) ownExposure(ctx context.Context) (e preflight.Exposure) {
	if l.Exposure == nil {
		return e
	}
	e = l.Exposure(ctx)
	e.Transit = l.ownTransit()
	for _, list := range []*[]string{&e.LocalStore, &e.PublicStore, &e.PublicEndpoints} {
		// A peer would reject the whole description, even for the direct path.
		*list = slices.DeleteFunc(slices.Clone(*list), func(at string) bool {
			return hostport.CheckStore([]string{at}) != nil
		})
		*list = (*list)[:min(len(*list), hostport.Max)]
	}
	e.Nodes = e.Nodes[:min(len(e.Nodes), preflight.MaxExposedNodes)]
	return e
}

func (l *localCluster) ownTransit() []string { return l.holders.ownTransit(l.TransitEndpoints) }
