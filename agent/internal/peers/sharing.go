package peers

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"strings"

	"causeway/clustermesh"
	"causeway/clustermesh/peering/records"
	"causeway/kvstore/etcd"
)

// sharedName names a peer's etcd to the nodes that forward it. It differs after a
// reconnect, so that a node with an outdated record is not used as a proxy.
func sharedName(record records.Peer) string {
	sum := sha256.Sum256(fmt.Append(nil, record.Authority, record.Connection()))
	return fmt.Sprintf("%s/%x", record.Name(), sum[:8])
}

// Share chooses the nodes that watch each peer's etcd for the others. Call it whenever the
// roster changes. Peers are not watched before the first call. An agent that starts without
// the local etcd takes the nodes from its journal, or else watches directly after 1 s.
func (p *Peers) Share(roster *clustermesh.Roster) {
	p.rosterMu.Lock()
	p.roster = roster
	p.rosterMu.Unlock()
	for _, c := range p.cfg.Channels.OfPeers() {
		p.share(c)
	}
}

func (p *Peers) share(c *Channel) {
	p.rosterMu.Lock()
	defer p.rosterMu.Unlock()
	if store, ok := c.Store.(*etcd.Shared); ok && p.roster != nil {
		store.SetProxies(p.roster.Proxies(c.Cluster), p.roster.Nodes())
	}
}

// ServeEtcdProxy forwards the peers' etcds to the nodes that connect through l.
func (c *Channels) ServeEtcdProxy(ctx context.Context, l net.Listener) error {
	return etcd.NewProxyServer(func(name string) *etcd.Shared {
		cluster, _, _ := strings.Cut(name, "/")
		ch := c.Get(cluster)
		if ch == nil || ch.Local || ch.sharedAs != name {
			return nil
		}
		store, _ := ch.Store.(*etcd.Shared)
		return store
	}).Serve(ctx, l)
}

// proxied reports whether other nodes watch the peer's etcd for this one. They
// also query the peer when its etcd moves or denies access, and update the record.
func (c *Channel) proxied() bool { return len(c.Store.Status().Via) > 0 }
