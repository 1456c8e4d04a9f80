package agent

import (
	"fmt"
	"os"
	"time"

	"causeway/agent/proxy"
	"causeway/lb"
	"causeway/lb/l7"
)

// peersGrace is how long after the agent's start new proxies wait for peers'
// etcds to be read. An unreachable peer must not hold up this cluster's
// requests.
const peersGrace = 15 * time.Second

// setupProxies creates the supervisors of this node's L7 proxy and gateway proxy.
func (a *agent) setupProxies() (err error) {
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("locate this binary to run the L7 proxy: %w", err)
	}
	version, err := l7.BuildID()
	if err != nil {
		return err
	}
	c := a.cfg.Proxy
	cfg := proxy.Config{
		Dir: a.cfg.proxyDir(), Agent: a.cfg.Socket, Command: []string{program, "proxy"}, Version: version,
		Cgroup: c.Cgroup, AccessLog: c.AccessLog, OTLP: c.OTLPEndpoint, TraceSampleRate: c.TraceSampleRate,
	}
	for _, m := range a.datapath.MapUsage(0) {
		if m.Name == "addresses" {
			cfg.AddressMapSize = m.Capacity
		}
	}
	if a.flows.collector != nil {
		cfg.Records, cfg.RecordsAfter = a.flows.collector.ProxySink, a.flows.named
	}
	if err := a.setupGatewayProxy(cfg); err != nil {
		return err
	}
	cfg.Agent = a.openProxyFeed()
	a.proxies, err = proxy.New(cfg, a.datapath.Proxy(), func() (bool, <-chan struct{}) {
		routes, changed := a.tables.Routes.AllWatch(a.tables.DB.ReadTxn())
		for range routes {
			return true, changed
		}
		for row := range a.tables.Sets.All(a.tables.DB.ReadTxn()) { // not watched; checked on each tick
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
		Gateway: a.gatewayProxies,
		Routed:  func(name lb.Name) bool { return len(a.tables.RoutedPortsOf(a.tables.DB.ReadTxn(), name)) > 0 },
		Routes: func() (routes []lb.Route) {
			for row := range a.tables.Routes.All(a.tables.DB.ReadTxn()) {
				routes = append(routes, row.Object)
			}
			return routes
		},
	}
}

// l7Feed returns the feed that sends state to proxies.
func (a *agent) l7Feed(started time.Time) *proxy.Feed {
	self := proxy.SelfOf(a.node)
	self.Maps, self.Flows = a.cfg.BPFFS, a.cfg.Flows.On()
	return &proxy.Feed{
		Tables: a.tables, Self: self, RTTs: a.roundTrips, Derived: a.balancer.After,
		Ready: func(knows bool) bool {
			return a.storesRead(knows, started) && a.policies.Whole() && a.gatewayRows.Listed()
		},
	}
}

// storesRead reports whether the clusters' etcds have been read well enough for
// a proxy. See proxy.Feed.Ready.
func (a *agent) storesRead(knows bool, started time.Time) bool {
	for _, c := range a.channels.All() {
		whole := c.Follower.State().Synced
		if knows {
			whole = a.channels.IsSynced(c.ID)
		}
		if !whole && (c.Local || time.Since(started) < peersGrace) {
			return false
		}
	}
	return true
}

// roundTrips returns the RTT to each peer: that of the pod path if it was
// measured, or else that of gossip.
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
