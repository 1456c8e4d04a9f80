package agent

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/proxy"
	"causeway/identity"
	"causeway/kvstore"
)

// storePart holds the set of watched etcds, to which peersPart adds the peers'.
type storePart struct {
	noClose
	cfg       Config
	etcd      *etcdPart
	clusterID *clusterIDPart

	client   kvstore.Store
	channels *peers.Channels
	// listed is closed when the tables have the local etcd's first listing, or its
	// last known entries.
	listed chan struct{}
	// ownSynced is when a proxy first waited for the peers alone.
	ownSynced atomic.Pointer[time.Time]
}

func (p *storePart) Start(context.Context, *runner) error {
	p.watch(p.etcd.client, p.clusterID.id)
	return nil
}

// watch makes etcd the local cluster's channel.
func (p *storePart) watch(etcd kvstore.Store, id identity.ClusterID) {
	p.client = etcd
	p.channels = peers.NewChannels(&peers.Channel{Cluster: p.cfg.Cluster.Name, ID: id, Local: true, Store: etcd})
	p.listed = make(chan struct{})
}

// own returns the local cluster's channel.
func (p *storePart) own() *peers.Channel { return p.channels.Own() }

// peersGrace is how long after the agent's start new proxies wait for peers'
// etcds to be read. An unreachable peer must not hold up their replacement.
const peersGrace = 15 * time.Second

// firstProxyGrace applies instead if no proxy serves, because requests for local
// backends wait too. It starts when the local etcd has been read.
const firstProxyGrace = time.Second

// syncedFor is synced for the feed of one kind of proxy.
func (p *storePart) syncedFor(proxies *proxy.Proxies, derived bool, started time.Time) bool {
	if p.synced(derived, started) {
		return true
	}
	if derived || proxies.Serving() || !p.synced(false, time.Time{}) {
		return false
	}
	p.ownSynced.CompareAndSwap(nil, new(time.Now()))
	return time.Since(*p.ownSynced.Load()) >= firstProxyGrace
}

// allPeers reports whether the peers are known, and is returns true for each.
func (p *storePart) allPeers(is func(identity.ClusterID) bool) bool {
	isNot := func(c *peers.Channel) bool { return !is(c.ID) }
	return p.channels.Settled("") && !slices.ContainsFunc(p.channels.OfPeers(), isNot)
}

// synced reports whether the clusters' etcds have been read, or their last known
// entries restored. If derived is true, the rows derived from those must be in the
// tables too. Peers are ignored from peersGrace after started. See
// proxy.Feed.Ready.
func (p *storePart) synced(derived bool, started time.Time) bool {
	for _, c := range p.channels.All() {
		synced := c.Follower.State().Standing().Usable()
		if derived {
			synced = p.channels.IsUsable(c.ID)
		}
		if !synced && (c.Local || time.Since(started) < peersGrace) {
			return false
		}
	}
	return true
}
