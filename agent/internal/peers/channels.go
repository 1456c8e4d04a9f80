package peers

import (
	"context"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"causeway/clustermesh"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/observe/api"
)

// Channel is a watch on one cluster's etcd.
type Channel struct {
	Cluster  string
	ID       identity.ClusterID
	Local    bool // true for the local cluster
	Store    kvstore.Store
	Follower *clustermesh.Follower

	// The remaining fields are set only for a peer. cancel stops the follower, and
	// done is closed when it has stopped.
	cancel context.CancelFunc
	done   chan struct{}
	conns  *connTracker
	// sharedAs names the etcd to the nodes that this one forwards it to.
	sharedAs string
	// lastAliasUpdate, which only maintainAliases uses, is the time of the last
	// attempt to update the record.
	lastAliasUpdate time.Time
	// importNarrowed is true once the import scope has lost a namespace.
	importNarrowed atomic.Bool
	// lastAliasCIDRs are the pod CIDRs of that attempt. New ones need not wait.
	lastAliasCIDRs []netip.Prefix

	mu     sync.Mutex
	record records.Peer
}

// Peer returns the current peer record.
func (c *Channel) Peer() records.Peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.record
}

func (c *Channel) setPeer(p records.Peer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.record = p
}

// Channels is the set of etcd watches on this node: one for the local cluster
// and one per current peer. It is safe for concurrent use.
type Channels struct {
	own *Channel

	mu    sync.Mutex
	peers map[string]*Channel
	// left holds the records of peers that have disconnected this cluster. They
	// are not watched.
	left map[string]records.Peer
	// known is true once the records have been read from etcd or disk, so that
	// a cluster missing from peers is certainly not a peer.
	known bool
	// stores maps the IPs of the watched etcds to their clusters.
	stores map[netip.Addr]string
	// synced holds the clusters whose entries are all in the tables.
	synced map[identity.ClusterID]bool
	// restored holds those whose last known entries are.
	restored map[identity.ClusterID]bool
	// applied holds those that will be synced or restored once their rows are derived.
	applied map[identity.ClusterID]bool
	// ownUsable is closed once the local cluster is synced or restored.
	ownUsable chan struct{}
}

// NewChannels returns a set that contains only the local cluster's channel.
func NewChannels(own *Channel) *Channels {
	c := &Channels{
		own: own, peers: map[string]*Channel{}, left: map[string]records.Peer{}, synced: map[identity.ClusterID]bool{},
		restored: map[identity.ClusterID]bool{}, applied: map[identity.ClusterID]bool{}, ownUsable: make(chan struct{}),
	}
	c.indexStores()
	return c
}

// Own returns the local cluster's channel.
func (c *Channels) Own() *Channel { return c.own }

// All returns the local channel, followed by the peer channels sorted by name.
func (c *Channels) All() []*Channel { return slices.Insert(c.OfPeers(), 0, c.own) }

// OfPeers returns the peer channels, sorted by name.
func (c *Channels) OfPeers() []*Channel {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := make([]*Channel, 0, len(c.peers)+1)
	for _, p := range c.peers {
		out = append(out, p)
	}
	slices.SortFunc(out, func(a, b *Channel) int { return strings.Compare(a.Cluster, b.Cluster) })
	return out
}

// Names returns the names of the watched peers.
func (c *Channels) Names() (names []string) {
	for _, ch := range c.OfPeers() {
		names = append(names, ch.Cluster)
	}
	return names
}

// Get returns the channel of a cluster, or nil.
func (c *Channels) Get(cluster string) *Channel {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.own.Cluster == cluster {
		return c.own
	}
	return c.peers[cluster]
}

// Gone reports whether a cluster is known not to be watched.
func (c *Channels) Gone(id identity.ClusterID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.goneLocked(id)
}

func (c *Channels) goneLocked(id identity.ClusterID) bool {
	if !c.known || id == 0 || id == c.own.ID {
		return false
	}
	for _, p := range c.peers {
		if p.ID == id {
			return false
		}
	}
	return true
}

// IsSynced reports whether a cluster's entries that are absent from the tables
// can be treated as stale. This also holds for a cluster that is not a peer,
// since no updates will arrive for it.
func (c *Channels) IsSynced(id identity.ClusterID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.synced[id] || c.goneLocked(id)
}

// MayPruneServices is IsSynced for frontends and targets. It also holds for a peer whose import
// scope has been narrowed: the kernel does not say which namespace an inherited entry is in.
func (c *Channels) MayPruneServices(id identity.ClusterID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, peer := range c.peers {
		if peer.ID == id && peer.importNarrowed.Load() {
			return true
		}
	}
	return c.synced[id] || c.goneLocked(id)
}

// SetApplied records that the tables hold a cluster's current or last known entries.
func (c *Channels) SetApplied(id identity.ClusterID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.applied[id] = true
}

// IsApplied is like IsUsable, but does not wait for derived rows such as frontends. Code that
// the derivation itself waits for must use it, or the two would deadlock.
func (c *Channels) IsApplied(id identity.ClusterID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.applied[id] || c.goneLocked(id)
}

// SetSynced records that the tables hold all of a cluster's entries and the rows
// derived from them.
func (c *Channels) SetSynced(id identity.ClusterID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.synced[id] = true
	c.announceUsableLocked(id)
}

// SetRestored records that the tables hold a cluster's last known entries and the
// rows derived from them.
func (c *Channels) SetRestored(id identity.ClusterID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.restored[id] = true
	c.announceUsableLocked(id)
}

func (c *Channels) announceUsableLocked(id identity.ClusterID) {
	if id == c.own.ID && !wait.IsClosed(c.ownUsable) {
		close(c.ownUsable)
	}
}

// OwnUsable returns a channel that is closed once IsUsable holds for the local cluster.
func (c *Channels) OwnUsable() <-chan struct{} { return c.ownUsable }

// IsUsable reports whether a cluster is synced or restored. The tables then have at
// least the state of the kernel, but only IsSynced permits pruning it.
func (c *Channels) IsUsable(id identity.ClusterID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.restored[id] || c.synced[id] || c.goneLocked(id)
}

// Settled reports whether another cluster is fully synced or is known not to be
// a peer.
func (c *Channels) Settled(cluster string) bool {
	if ch := c.Get(cluster); ch != nil {
		return c.IsSynced(ch.ID)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.known && c.peers[cluster] == nil
}

func (c *Channels) put(p *Channel) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.peers[p.Cluster] = p
	c.indexStores()
}

func (c *Channels) remove(cluster string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.peers, cluster)
	c.indexStores()
}

// clearSynced records that a cluster is no longer watched, so that it must
// sync again if it returns.
func (c *Channels) clearSynced(id identity.ClusterID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.synced, id)
	delete(c.restored, id)
	delete(c.applied, id)
}

// indexStores rebuilds c.stores.
func (c *Channels) indexStores() {
	c.stores = map[netip.Addr]string{}
	add := func(ch *Channel) {
		if t := ch.Peer().Transit; t != nil { // etcd's own IPs are meaningless in this network
			for _, endpoint := range t.Addresses {
				if at, err := netip.ParseAddrPort(endpoint); err == nil {
					c.stores[at.Addr()] = ch.Cluster
				}
			}
			return
		}
		for _, endpoint := range ch.Store.Status().Endpoints {
			u, err := url.Parse(endpoint)
			if err != nil {
				continue
			}
			if ip, err := netip.ParseAddr(u.Hostname()); err == nil {
				c.stores[ip] = ch.Cluster
			}
		}
	}
	add(c.own)
	for _, p := range c.peers {
		add(p)
	}
}

// StoreAt returns the watched cluster whose etcd has the given IP, if any.
func (c *Channels) StoreAt(ip netip.Addr) (cluster string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cluster, ok = c.stores[ip]
	return cluster, ok
}

// setLeft records the peers that have left, and that the records are known.
func (c *Channels) setLeft(left map[string]records.Peer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.left = left
	c.known = true
}

// Left returns the peers that have disconnected this cluster, sorted by name.
func (c *Channels) Left() []api.Peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := make([]api.Peer, 0, len(c.left))
	for _, p := range c.left {
		out = append(out, leftPeer(p))
	}
	slices.SortFunc(out, func(a, b api.Peer) int { return strings.Compare(a.Name, b.Name) })
	return out
}
