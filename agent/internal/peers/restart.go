package peers

import (
	"slices"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/identity"
	"causeway/observe/api"
)

// awaitsNews reports whether a peer's state is unknown, because the agent has just restarted.
// Until it has read the peer's etcd, joined the pool and had a reply to a probe, the lack of
// those is no failure. Neither is the peer's own report, which may be about the restart.
func (p *Peers) awaitsNews(c *Channel, peer *api.Peer, o gossip.Overview) bool {
	if c.heard.Load() || time.Since(c.opened) > PeersGrace {
		return false
	}

	// A peer that is newer than the agent has been verified while it was joining.
	if p.cfg.Now().Sub(peer.Since) < time.Since(p.started) {
		return false
	}
	if len(peer.Why) == 0 && peer.Out.Known {
		c.heard.Store(true)
		return false
	}

	// Anything else is evidence of a fault.
	var expected []string
	if peer.Control.Code == api.CodeEtcdUnreadable && c.Store.Status().LastError == "" {
		expected = append(expected, peer.Control.Detail)
	}
	lost := slices.ContainsFunc(o.Clusters, func(r identity.Reach) bool {
		return r.Cluster == c.Cluster && r.State == identity.Unreachable
	})
	if !lost {
		expected = append(expected, peer.Gossip.Detail)
	}
	if peer.In.Known {
		expected = append(expected, peer.In.Problem)
	}
	return !slices.ContainsFunc(peer.Why, func(why string) bool { return !slices.Contains(expected, why) })
}
