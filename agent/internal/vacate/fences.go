package vacate

import (
	"context"
	"iter"
	"net/netip"
	"time"

	"causeway/identity"
)

// proxyTimeout is how long a change waits for a connected proxy to read its feed.
const proxyTimeout = time.Second

// Proxies are the node's proxies, which have targets of their own.
type Proxies interface {
	// Behind reports whether one may serve with targets that Flush cannot reach.
	Behind() bool
	// Flush returns once the connected ones have the tables' targets.
	Flush(context.Context) error
}

// Fences keep the proxies from connecting to IPs. They stand in for the removal of a target
// that a proxy cannot be told of. They apply to a proxy that is not current after 1 s,
// whose connect() then fails.
type Fences interface {
	Add(netip.Addr) error
	// AddInherited adds the IPs whose entries a prune would remove.
	AddInherited(desired iter.Seq[identity.Address], synced func(identity.ClusterID) bool) error
	Clear() error
}

func (g *Guard) isProxyBehind() bool { return g.cfg.Proxies != nil && g.cfg.Proxies.Behind() }

// flushProxies reports whether the connected proxies have the tables' targets, and whether
// those are all proxies.
func (g *Guard) flushProxies(ctx context.Context) (sent, current bool) {
	if g.cfg.Proxies == nil {
		return true, true
	}
	ctx, cancel := context.WithTimeout(ctx, proxyTimeout)
	defer cancel()

	// This comes first, because the flush may miss a proxy that connects meanwhile.
	behind := g.isProxyBehind()
	sent = g.cfg.Proxies.Flush(ctx) == nil
	return sent, sent && !behind && !g.isProxyBehind()
}

// fence keeps the proxies from an IP until they are current. The caller must hold mu.
func (g *Guard) fence(ip netip.Addr) { g.noteFence(g.cfg.Fences.Add(ip)) }

// noteFence only logs a failure, because an outdated entry would give its policies to
// another pod. The caller must hold mu.
func (g *Guard) noteFence(err error) {
	g.fences++
	if err != nil && !g.fenceFailed {
		g.cfg.Log.Warn("failed to keep a proxy that gets no updates from the IPs of former pods; "+
			"its requests may reach other pods", "error", err)
	}
	g.fenceFailed = err != nil
}

// liftFences removes the fences if the proxies are current.
func (g *Guard) liftFences(ctx context.Context) error {
	g.mu.Lock()
	fences := g.fences
	g.mu.Unlock()
	if fences == 0 || g.isProxyBehind() {
		return nil
	}

	if _, current, err := g.flush(ctx, false); err != nil || !current {
		return err
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	if g.fences != fences {
		return nil // The flush may have preceded the reason for the latest.
	}
	if err := g.cfg.Fences.Clear(); err != nil {
		return err
	}
	g.fences = 0
	return nil
}
