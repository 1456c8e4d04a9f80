package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	dto "github.com/prometheus/client_model/go"

	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/inspectkeys"
	"causeway/agent/internal/policies"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/proxy"
	"causeway/agent/internal/services"
	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/companion"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/lb/l7"
	"causeway/observe/api"
)

// l7ProxyPart supervises and configures the pods' L7 proxy.
type l7ProxyPart struct {
	cfg            Config
	log            *slog.Logger
	tables         *table.Tables
	proxyGroup     *companion.Group
	bpf            *datapath.Datapath
	node           identity.Node
	gatewayRows    *gatewayrows.Rows
	balancer       *services.Deriver
	inspectionKeys *inspectkeys.Keyring
	policies       *policies.Policies
	flowCollector  *flowCollectorPart
	roundTrips     func() map[string]time.Duration
	gatewayProxies *proxy.Proxies
	feedGate       *feedGate

	proxies *proxy.Proxies
	// view reports on both proxies.
	view *proxy.View
	// listener is the proxy's own socket. It is nil if that could not be opened.
	listener net.Listener
}

func (p *l7ProxyPart) Start(_ context.Context, r *runner) error {
	cfg, err := p.cfg.proxyConfig(p.bpf, p.flowCollector)
	if err != nil {
		return err
	}
	cfg.Dir, cfg.Agent, cfg.Group = p.cfg.proxyDir(), p.listen(r), p.proxyGroup
	if p.proxies, err = proxy.New(cfg, p.bpf.Proxy(), p.wanted, p.log); err != nil {
		return errors.Join(err, p.Close())
	}

	r.ReportResources(proxyResources(p.proxies, p.tables))
	r.bundleLog("proxy-log.txt", p.proxies.LogFile())
	p.view = p.newView()
	r.api.AddRoutes(p.view.Handle)
	r.problems.RegisterSection(problems.Proxies, p.view.Section)
	r.api.AddMetrics(p.metrics)
	drain := p.balancer.DrainProxiedPorts(p.bpf.Frontends().L7Addresses(), p.bpf.Proxy().InUse)
	r.Go(p.proxies.Run, infallible(drain))
	r.Go(func(ctx context.Context) error { return p.policies.Run(ctx, p.proxies.Await) })
	return nil
}

func (p *l7ProxyPart) Close() error {
	if p.listener != nil {
		_ = p.listener.Close() // the feed has closed it, unless a part failed to start
	}
	return nil
}

// proxyConfig returns the settings that the L7 proxy and the gateway proxy share.
func (c *Config) proxyConfig(bpf *datapath.Datapath, flows *flowCollectorPart) (proxy.Config, error) {
	program, err := os.Executable()
	if err != nil {
		return proxy.Config{}, fmt.Errorf("locate this binary to run the L7 proxy: %w", err)
	}
	version, err := l7.BuildID()
	if err != nil {
		return proxy.Config{}, err
	}
	cfg := proxy.Config{
		Command: []string{program, "proxy"}, Version: version,
		AccessLog: c.Proxy.AccessLog, OTLP: c.Proxy.OTLPEndpoint, TraceSampleRate: c.Proxy.TraceSampleRate,
		OTLPCAFile: c.Proxy.OTLPCAFile,
	}
	if c.Proxy.AccessLogStdout {
		cfg.AccessLog = cmp.Or(cfg.AccessLog, 100)
		cfg.AccessLogOutput = os.Stdout
	}
	for _, m := range bpf.MapUsage(0) {
		if m.Name == "addresses" {
			cfg.AddressMapSize = m.Capacity
		}
	}
	if flows.collector != nil {
		cfg.Records = flows.collector.ProxySink
		cfg.RecordsAfter = flows.named
	}
	return cfg, nil
}

func proxyResources(proxies *proxy.Proxies, tables *table.Tables) func() []api.ResourceUsage {
	return func() []api.ResourceUsage {
		return proxies.Resources(func(ip netip.Addr) string { return consumerName(tables, ip) })
	}
}

// listen returns the socket from which the proxy reads its state. A node that
// cannot open the proxy's own serves all but the keys on the local API.
func (p *l7ProxyPart) listen(r *runner) (socket string) {
	socket, listener, err := proxy.ListenPodsFeed(p.cfg.proxyDir())
	if err != nil && !statefile.Unwritable(err) {
		r.problems.Register(func() problem.List {
			if len(p.inspectionKeys.Rules()) == 0 {
				return nil
			}
			return problem.List{problem.New(problem.Policy, "this node cannot inspect TLS: %v", err).
				Advise("fix that and restart the agent")}
		})
		return p.cfg.Socket
	}
	p.listener = listener
	r.Go(func(ctx context.Context) error {
		if listener == nil {
			listener = awaitListener(ctx, r, problem.L7Proxy,
				"this node cannot start its L7 proxy, or update its backends and L7 rules",
				func() bool { wanted, _ := p.wanted(); return wanted },
				func() (net.Listener, error) {
					_, l, err := proxy.ListenPodsFeed(p.cfg.proxyDir())
					return l, err
				})
		}
		if listener == nil {
			return nil
		}
		feed := p.feed(time.Now())
		feed.Keys, feed.Certificates = p.inspectionKeys, p.gatewayRows.Certificates()
		return feed.Serve(ctx, listener)
	})
	return socket
}

// wanted reports whether a route or a policy needs the proxy.
func (p *l7ProxyPart) wanted() (bool, <-chan struct{}) {
	routes, changed := p.tables.Routes.AllWatch(p.tables.DB.ReadTxn())
	for range routes {
		return true, changed
	}
	for row := range p.tables.Sets.All(p.tables.DB.ReadTxn()) { // not watched; checked on each tick
		if row.Object.NeedsProxy() {
			return true, changed
		}
	}
	return false, changed
}

func (p *l7ProxyPart) newView() *proxy.View {
	return &proxy.View{
		Proxies: p.proxies, Fallbacks: p.bpf.Proxy().Fallbacks, Feed: p.feed(time.Now()),
		Gateway: p.gatewayProxies,
		Routed:  func(name lb.Name) bool { return len(p.tables.RoutedPortsOf(p.tables.DB.ReadTxn(), name)) > 0 },
		Routes: func() (routes []lb.Route) {
			for row := range p.tables.Routes.All(p.tables.DB.ReadTxn()) {
				routes = append(routes, row.Object)
			}
			return routes
		},
	}
}

// feed returns the feed that sends state to proxies.
func (p *l7ProxyPart) feed(started time.Time) *proxy.Feed {
	self := proxy.SelfOf(p.node)
	self.Maps, self.Flows = p.cfg.BPFFS, p.cfg.Flows.On()
	return &proxy.Feed{
		Tables: p.tables, Self: self, RTTs: p.roundTrips, Derived: p.balancer.After,
		Readers: &p.proxies.Readers,
		Ready: func(derived bool) bool {
			return p.feedGate.isOpen(p.proxies, derived, started) &&
				p.policies.Whole() && p.gatewayRows.Usable()
		},
	}
}

// metrics returns the metrics of both proxies.
func (p *l7ProxyPart) metrics() []*dto.MetricFamily {
	return slices.Concat(p.proxies.Metrics(), p.gatewayProxies.Metrics())
}
