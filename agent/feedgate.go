package agent

import (
	"sync/atomic"
	"time"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/proxy"
)

// firstProxyGrace replaces peers.PeersGrace if no proxy serves, because requests for local
// backends wait too. It starts when the local etcd has been read.
const firstProxyGrace = time.Second

// A feedGate decides when the tables are complete enough to configure a proxy from them.
// Both kinds of proxy share one, so that the grace passes only once.
type feedGate struct {
	channels *peers.Channels
	// ownRead is when a proxy first waited for the peers alone.
	ownRead atomic.Pointer[time.Time]
}

// isOpen implements a part of proxy.Feed.Ready. A proxy that has state needs the derived
// rows too, or it would lose backends.
func (g *feedGate) isOpen(proxies *proxy.Proxies, hasState bool, started time.Time) bool {
	if hasState {
		return g.channels.AllUsable(started)
	}
	if g.channels.AllRead(started) {
		return true
	}
	if proxies.Serving() || !g.channels.Own().IsRead() {
		return false
	}

	g.ownRead.CompareAndSwap(nil, new(time.Now()))
	return time.Since(*g.ownRead.Load()) >= firstProxyGrace
}
