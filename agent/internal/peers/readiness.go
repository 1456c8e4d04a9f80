package peers

import (
	"context"
	"slices"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
)

// PeersGrace is how long after its start an agent waits for the peers' etcds to be read.
// An unreachable peer must not hold it up for longer.
const PeersGrace = 15 * time.Second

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
	if id == c.own.ID {
		closeOnce(c.ownSynced)
	}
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
	if id == c.own.ID {
		closeOnce(c.ownUsable)
	}
	c.notifyLocked()
}

func (c *Channels) notifyLocked() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// closeOnce closes a latch unless it is closed. The caller must hold Channels.mu.
func closeOnce(latch chan struct{}) {
	if !wait.IsClosed(latch) {
		close(latch)
	}
}

// SetOwnListed records that the tables have the local etcd's first listing, or its last
// known entries.
func (c *Channels) SetOwnListed() {
	c.mu.Lock()
	defer c.mu.Unlock()
	closeOnce(c.ownListed)
}

// OwnListed returns a channel that SetOwnListed closes.
func (c *Channels) OwnListed() <-chan struct{} { return c.ownListed }

// OwnUsable returns a channel that is closed once IsUsable holds for the local cluster.
func (c *Channels) OwnUsable() <-chan struct{} { return c.ownUsable }

// OwnSynced returns a channel that is closed once IsSynced holds for the local cluster.
func (c *Channels) OwnSynced() <-chan struct{} { return c.ownSynced }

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

// The conditions below are no latches, because a new peer makes them false again.

// PeersApplied reports whether the peers are known, and IsApplied holds for each.
func (c *Channels) PeersApplied() bool { return c.allPeers(c.IsApplied) }

// PeersUsable is PeersApplied for IsUsable.
func (c *Channels) PeersUsable() bool { return c.allPeers(c.IsUsable) }

// PeersSynced is PeersApplied for IsSynced.
func (c *Channels) PeersSynced() bool { return c.allPeers(c.IsSynced) }

func (c *Channels) allPeers(is func(identity.ClusterID) bool) bool {
	isNot := func(peer *Channel) bool { return !is(peer.ID) }
	return c.Settled("") && !slices.ContainsFunc(c.OfPeers(), isNot)
}

// IsRead reports whether the channel's etcd has been read, or its last known entries
// restored. The rows derived from them may still be missing.
func (c *Channel) IsRead() bool { return c.Follower.State().Standing().Usable() }

// AllRead reports whether IsRead holds for all channels. Peers are ignored from
// PeersGrace after started.
func (c *Channels) AllRead(started time.Time) bool { return c.allWithGrace(started, (*Channel).IsRead) }

// AllUsable is AllRead for IsUsable.
func (c *Channels) AllUsable(started time.Time) bool {
	return c.allWithGrace(started, func(channel *Channel) bool { return c.IsUsable(channel.ID) })
}

func (c *Channels) allWithGrace(started time.Time, is func(*Channel) bool) bool {
	for _, channel := range c.All() {
		if !is(channel) && (channel.Local || time.Since(started) < PeersGrace) {
			return false
		}
	}
	return true
}

// AwaitUsable waits until AllUsable holds. It returns false if ctx is done first.
func (c *Channels) AwaitUsable(ctx context.Context, started time.Time) bool {
	graceOver := time.After(time.Until(started.Add(PeersGrace)))
	for {
		// Take the channel first, so that no change after the check is missed.
		c.mu.Lock()
		changed := c.changed
		c.mu.Unlock()
		if c.AllUsable(started) {
			return true
		}

		select {
		case <-changed:
		case <-graceOver:
		case <-ctx.Done():
			return false
		}
	}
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
