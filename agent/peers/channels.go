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

	"causeway/agent/api"
	"causeway/clustermesh"
	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/kvstore"
)

// Channel is one followed store.
type Channel struct {
	Cluster  string
	ID       identity.ClusterID
	Local    bool // it is this cluster's own
	Store    kvstore.Store
	Follower *clustermesh.Follower

	// What follows is a peer's alone. end stops the follower, and done closes
	// when it has ended.
	end  context.CancelFunc
	done chan struct{}
	// dropped: the store's record has lost its aliases. settled is when keepAliases,
	// whose it is, last had the record mended.
	dropped atomic.Bool
	settled time.Time

	mu     sync.Mutex
	record peering.Peer
}

// Peer returns the peer's record as it is now.
func (c *Channel) Peer() peering.Peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.record
}

func (c *Channel) setPeer(p peering.Peer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.record = p
}

// Channels are the stores that this node follows: its cluster's, and those of
// the peers that the records name now. Safe for concurrent use.
type Channels struct {
	own *Channel

	mu    sync.Mutex
	peers map[string]*Channel
	// left are the records of peers that have disconnected this cluster:
	// nothing of them is followed.
	left map[string]peering.Peer
	// known: the records have been read, from the store or from what was kept
	// of it, so that a cluster that is not among the peers is none.
	known bool
	// stores are the addresses of the stores that are followed, and whose they are.
	stores map[netip.Addr]string
	// synced are the clusters of whose entries all is in the tables.
	synced map[identity.ClusterID]bool
}

// NewChannels returns the own cluster's channel alone.
func NewChannels(own *Channel) *Channels {
	c := &Channels{own: own, peers: map[string]*Channel{}, left: map[string]peering.Peer{}, synced: map[identity.ClusterID]bool{}}
	c.noteStores()
	return c
}

// Own returns the channel of this node's own cluster.
func (c *Channels) Own() *Channel { return c.own }

// All returns the own channel and then the peers', by name.
func (c *Channels) All() []*Channel { return slices.Insert(c.OfPeers(), 0, c.own) }

// OfPeers returns the peers' channels by name.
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

// Names of the peers that are followed.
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

// Gone tells whether a cluster surely is not followed (any more).
func (c *Channels) Gone(id identity.ClusterID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.gone(id)
}

func (c *Channels) gone(id identity.ClusterID) bool {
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

// IsSynced tells whether a cluster's entries that are in no table are stale.
// Those of a cluster that is no peer (any more) are: nothing will ever come for
// them.
func (c *Channels) IsSynced(id identity.ClusterID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.synced[id] || c.gone(id)
}

// SetSynced notes that all of a cluster's entries are in the tables, and what
// follows from them.
func (c *Channels) SetSynced(id identity.ClusterID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.synced[id] = true
}

// Settled tells whether the tables have all that another cluster has, which is
// nothing if it is no peer.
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
	c.noteStores()
}

func (c *Channels) remove(cluster string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.peers, cluster)
	c.noteStores()
}

// forgetSynced notes that a cluster is followed no more: what comes when it is
// followed again is read anew.
func (c *Channels) forgetSynced(id identity.ClusterID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.synced, id)
}

// noteStores gathers the stores' addresses anew.
func (c *Channels) noteStores() {
	c.stores = map[netip.Addr]string{}
	note := func(ch *Channel) {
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
	note(c.own)
	for _, p := range c.peers {
		note(p)
	}
}

// StoreAt returns whose store has an address, if it is one that is followed.
func (c *Channels) StoreAt(ip netip.Addr) (cluster string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cluster, ok = c.stores[ip]
	return cluster, ok
}

// setLeft notes which peers have left, and that the records are known.
func (c *Channels) setLeft(left map[string]peering.Peer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.left, c.known = left, true
}

// Left shows the peers that have disconnected this cluster, by name.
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
