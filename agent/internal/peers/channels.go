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
	// opened is when the watch began, and heard is true once the peer has been found connected.
	opened time.Time
	heard  atomic.Bool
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
	// changed is closed and replaced when a cluster becomes usable, or stops being watched.
	changed chan struct{}

	// These are closed once each, as the local cluster is read.
	ownListed, ownUsable, ownSynced chan struct{}
}

// NewChannels returns a set that contains only the local cluster's channel.
func NewChannels(own *Channel) *Channels {
	c := &Channels{
		own: own, peers: map[string]*Channel{}, left: map[string]records.Peer{}, synced: map[identity.ClusterID]bool{},
		restored: map[identity.ClusterID]bool{}, applied: map[identity.ClusterID]bool{}, changed: make(chan struct{}),
		ownListed: make(chan struct{}), ownUsable: make(chan struct{}), ownSynced: make(chan struct{}),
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
	c.notifyLocked()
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
