package proxy

import (
	"net/netip"
	"sync/atomic"

	"causeway/lb/l7/state"
	"causeway/observe/api"
)

// lossCounter sums the losses of all processes since the agent started, so that
// it does not fall when one is replaced.
type lossCounter struct{ total atomic.Uint64 }

func (c *lossCounter) add(before, now state.Usage) {
	c.total.Add(now.Lost - min(before.Lost, now.Lost))
}

// Resources returns the use of the active proxy's bounded resources. nameOf names
// the client at an IP, which may be invalid.
func (p *Proxies) Resources(nameOf func(netip.Addr) string) []api.ResourceUsage {
	var s state.ProxyStatus
	if current := p.snapshot().current; current != nil {
		s = current.snapshot()
	}
	describe := func(name string, u state.Usage, lost *lossCounter) api.ResourceUsage {
		return api.ResourceUsage{
			Name: name, Used: u.Used, Capacity: u.Capacity, Lost: lost.total.Load(),
			Heaviest: nameOf(u.Heaviest.WithZone("")), HeaviestUsed: u.HeaviestUsed, // A zone is untrusted text.
		}
	}
	if p.cfg.Gateway {
		return []api.ResourceUsage{describe("gateway-connections", s.Sockets, &p.lostSockets)}
	}
	return []api.ResourceUsage{
		describe("proxy-connections", s.Sockets, &p.lostSockets), describe("dns-queries", s.Queries, &p.lostQueries),
	}
}
