package peering

import (
	"context"
	"errors"
	"fmt"
	"slices"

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
	nodes *nodePoller
	// restricted is true for the CA holder of nodes without the CA key.
	restricted bool
}

// errNoRing means that this node has just started. The gossip keys that it
// generated locally must not be given to other clusters.
var errNoRing = errors.New("this node has not read the cluster's gossip keys from etcd yet; try again")

// side returns the description of this cluster and its peers.
func (l *localCluster) side(ctx context.Context) (side, error) {
	authority, err := l.keys.authority(ctx)
	if err != nil {
		return side{}, err
	}
	ring := l.Ring()
	if ring.At == 0 {
		return side{}, errNoRing
	}
	own, err := l.ownAddresses(ctx)
	if err != nil {
		return side{}, err
	}
	own.protocol, own.mesh, own.info = Protocol, l.Mesh, l.Cluster()
	own.authority, own.pem = authority.Fingerprint(), authority.CertPEM()
	own.ring = ringOf(ring)
	own.requires = l.Requires
	own.restricted = l.restricted
	entries, err := l.Store.List(ctx, PeersPrefix)
	if err != nil {
		return side{}, fmt.Errorf("list the peers: %w", err)
	}
	for _, e := range entries {
		p, err := DecodePeer(e.Key, e.Value)
		if err != nil {
			return side{}, err // the unreadable record may hide a conflict
		}
		cert, err := pki.ParseCert([]byte(p.Authority))
		if err != nil {
			return side{}, err
		}
		if p.Path.Indirect() {
			p.Endpoints = nil // its node IPs need not be unique
		}
		own.peers = append(own.peers, knownPeer{
			info: p.realInfo(), state: p.State, since: p.Since, replaceable: replaceable(p, l.Now()),
			authority:  pki.FingerprintOf(cert),
			introduced: p.introduces(), byTransit: p.ByTransit(), endpoints: p.Endpoints,
			declared: p.Declared, aliasIDs: p.aliasIDs(), hub: p.Hub(),
		})
	}
	return own, nil
}

// ownAddresses returns a side that has only this cluster's addresses.
func (l *localCluster) ownAddresses(ctx context.Context) (own side, err error) {
	own.endpoints, own.exposure = l.ownEndpoints(), l.ownExposure(ctx)
	own.store, err = l.ownStoreEndpoints(ctx)
	if e := own.exposure; err != nil && e.PublicNodes > 0 && len(e.LocalStore) > 0 {
		// peering.storeEndpoints may be public addresses, which etcd's certificate
		// need not cover on the public path.
		own.store = e.LocalStore
		err = nil
	}
	return own, err
}

// ownStoreEndpoints returns up to maxEndpoints endpoints at which peers reach
// this cluster's etcd.
func (l *localCluster) ownStoreEndpoints(ctx context.Context) (store []string, err error) {
	store = l.StoreEndpoints
	if l.Resolve != nil {
		store, err = l.Resolve(ctx, store)
	}
	return store[:min(len(store), maxEndpoints)], err
}

// ownEndpoints returns up to maxEndpoints endpoints at which peers reach this
// cluster's API.
func (l *localCluster) ownEndpoints() []string {
	endpoints := slices.Clone(l.Endpoints())
	return endpoints[:min(len(endpoints), maxEndpoints)]
}

// ownExposure adds the addresses from PublishTransit to the configured ones.
func (l *localCluster) ownExposure(ctx context.Context) (e Exposure) {
	if l.Exposure == nil {
		return e
	}
	e = l.Exposure(ctx)
	e.Transit = l.ownTransit()
	for _, list := range []*[]string{&e.LocalStore, &e.PublicStore, &e.PublicEndpoints} {
		// A peer would reject the whole description, even for the direct path.
		*list = slices.DeleteFunc(slices.Clone(*list), func(at string) bool {
			return checkStoreEndpoints([]string{at}) != nil
		})
		*list = (*list)[:min(len(*list), maxEndpoints)]
	}
	e.Nodes = e.Nodes[:min(len(e.Nodes), MaxExposedNodes)]
	return e
}

func (l *localCluster) ownTransit() []string { return l.holders.ownTransit(l.TransitEndpoints) }
