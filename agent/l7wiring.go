package agent

import (
	"fmt"
	"os"
	"time"

	"causeway/agent/proxy"
	"causeway/lb"
	"causeway/lb/l7"
)

// peersGrace is how long proxies that come anew wait for the stores of other clusters to be read after the agent's start: one that is away must not
// keep this cluster's requests waiting.
const peersGrace = 15 * time.Second

// setupProxies makes what runs this node's L7 proxy.
func (a *agent) setupProxies() (err error) {
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("finding this program, which is the L7 proxy, too: %w", err)
	}
	version, err := l7.BuildID()
	if err != nil {
		return err
	}
	c := a.cfg.Proxy
	a.proxies, err = proxy.New(proxy.Config{
		Dir: a.cfg.proxyDir(), Agent: a.cfg.Socket, Command: []string{program, "proxy"}, Version: version,
		Cgroup: c.Cgroup, AccessLog: c.AccessLog, OTLP: c.OTLPEndpoint,
	}, a.datapath.Proxy(), func() (bool, <-chan struct{}) {
		routes, changed := a.tables.Routes.AllWatch(a.tables.DB.ReadTxn())
		for range routes {
			return true, changed
		}
		for row := range a.tables.Sets.All(a.tables.DB.ReadTxn()) { // looked at with each tick
			if row.Object.NeedsProxy() {
				return true, changed
			}
		}
		return false, changed
	}, a.log)
	return err
}

func (a *agent) l7View() *proxy.View {
	return &proxy.View{
		Proxies: a.proxies, Fallbacks: a.datapath.Proxy().Fallbacks, Feed: a.l7Feed(time.Now()),
		Routes: func() (routes []lb.Route) {
			for row := range a.tables.Routes.All(a.tables.DB.ReadTxn()) {
				routes = append(routes, row.Object)
			}
			return routes
		},
	}
}

// Feed returns what tells proxies the state.
func (a *agent) l7Feed(started time.Time) *proxy.Feed {
	self := proxy.SelfOf(a.node)
	self.Maps = a.cfg.BPFFS
	return &proxy.Feed{
		Tables: a.tables, Self: self, RTTs: a.roundTrips,
		Ready: func(knows bool) bool {
			for _, c := range a.channels.All() {
				whole := c.Follower.State().Synced
				if knows {
					whole = a.channels.IsSynced(c.ID)
				}
				if !whole && (c.Local || time.Since(started) < peersGrace) {
					return false
				}
			}
			return a.policies.Whole()
		},
	}
}

// roundTrips to other clusters: on the way of pods' packets if that was measured, else that of gossip.
func (a *agent) roundTrips() map[string]time.Duration {
	rtts := map[string]time.Duration{}
	for row := range a.tables.Reaches.All(a.tables.DB.ReadTxn()) {
		if row.Object.RTT > 0 {
			rtts[row.Object.Cluster] = time.Duration(row.Object.RTT * float64(time.Millisecond))
		}
	}
	for cluster, rtt := range a.links.RoundTrips() {
		rtts[cluster] = rtt
	}
	return rtts
}
